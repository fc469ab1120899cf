name: Test

"on":
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  tier:
    name: make ${{ matrix.target }} ${{ matrix.story }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: test}
          - {target: test-cluster, tests: tests/modules tests/unit}
          - {target: test-cluster, tests: tests/lab/test_journey.py, story: faults}
          - {target: test-cluster, tests: tests/lab/test_journey.py, story: cloud}
          - {target: test-cluster, tests: tests/lab/test_journey.py, story: upgrade}
          - {target: test-cluster, tests: tests/lab/test_journey.py, story: eviction}
          - {target: test-cluster, tests: tests/lab/test_journey.py, story: restore}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          target: ${{ matrix.target }}
          tests: ${{ matrix.tests }}
          story: ${{ matrix.story }}
