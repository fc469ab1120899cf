{#- The formula's code: see omega.core.package. -#}
include:
  - rpiomega.modules
  - rpiomega.library
