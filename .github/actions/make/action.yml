name: make
description: Runs a target as root, which installs what is missing; as another user, many tests are skipped.

inputs:
  target:
    description: Targets of the Makefile, separated by spaces
    required: true
  tests:
    description: The Makefile's TESTS, if not all
  story:
    description: The Makefile's STORY
  conda:
    description: Whether the nodes get conda-forge's Compose and buildx; otherwise Debian's
    default: "true"
  real-vendors:
    description: Whether labs use Docker Hub and the vendors' repositories instead of their stand-ins
    default: "false"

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
        REAL_VENDORS: ${{ inputs.real-vendors == 'true' && '1' || '' }}
      run: |
        # Git refuses a checkout of another user.
        sudo git config --system --add safe.directory '*'
        sudo RPIOMEGA_REAL_VENDORS="$REAL_VENDORS" make $TARGET ${TESTS:+"TESTS=$TESTS"} ${STORY:+"STORY=$STORY"}
