name: Nightly

"on":
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    name: List the jobs
    runs-on: ubuntu-24.04
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        name: One for each long lab, one for the other long tests, and one for the faults
        shell: bash
        run: |
          jobs=$({ grep -l 'mark\.long' tests/lab/test_*.py; echo tests/modules tests/unit; } |
            jq -Rnc '[inputs | {target: "test-long", tests: .}] + [{target: "faults"}]')
          echo "jobs=$jobs" >> "$GITHUB_OUTPUT"

  long:
    name: ${{ matrix.tests || matrix.target }}
    needs: list
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        include: ${{ fromJSON(needs.list.outputs.jobs) }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          target: ${{ matrix.target }}
          tests: ${{ matrix.tests }}

  debian:
    name: The demo without micromamba, with Debian's Compose and Traefik's release
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          target: demo
          conda: "false"
