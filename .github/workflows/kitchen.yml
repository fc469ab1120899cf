name: Kitchen

"on":
  schedule:
    - cron: "51 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  kitchen:
    name: The suites of .kitchen.yml, with kitchen-salt
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Install test-kitchen
        run: |
          sudo apt-get update
          sudo apt-get install -y ruby ruby-dev build-essential
          sudo gem install --no-document 'test-kitchen:>=4.1.1' 'kitchen-docker:>=3.4.1' kitchen-salt
          # If root does not find the command, `make kitchen` would pass on virtual Pis instead.
          sudo kitchen version
      - uses: ./.github/actions/make
        with:
          target: kitchen
          conda: "false"
