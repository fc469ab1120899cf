name: make
description: Runs a target as root, which installs what is missing; as another user, many tests are skipped.

inputs:
  target:
    description: A target of the Makefile
    required: true
  tests:
    description: The Makefile's TESTS, if not all
  story:
    description: The Makefile's STORY
  conda:
    description: Whether the nodes get conda-forge's Compose and buildx; otherwise Debian's
    default: "true"

runs:
  using: composite
  steps:
    - if: inputs.conda == 'true'
      uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      env:
        TARGET: ${{ inputs.target }}
        TESTS: ${{ inputs.tests }}
        STORY: ${{ inputs.story }}
      run: |
        # Git refuses a checkout of another user.
        sudo git config --system --add safe.directory '*'
        sudo make "$TARGET" ${TESTS:+"TESTS=$TESTS"} ${STORY:+"STORY=$STORY"}
