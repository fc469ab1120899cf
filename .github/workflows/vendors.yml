# The only workflow without the stand-ins for Docker Hub and for Docker's and Salt's repositories. It runs what
# publishes no image, and needs no program that only the stand-ins' images have.
name: Real vendors

"on":
  schedule:
    - cron: "29 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  arm64:
    name: make ${{ matrix.target }} ${{ matrix.tests }}
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: demo demo-failover}
          - {target: test-long, tests: tests/lab/test_first_evening.py}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          target: ${{ matrix.target }}
          tests: ${{ matrix.tests }}
          conda: "false"
          real-vendors: "true"
