name: Pins

"on":
  schedule:
    - cron: "43 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  report:
    name: Report the pinned versions that are behind
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: python3 -m venv .venv && .venv/bin/pip install --quiet PyYAML
      - shell: bash  # with pipefail
        run: .venv/bin/python -m tests.pins | tee "$GITHUB_STEP_SUMMARY"
