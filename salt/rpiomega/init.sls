{#- The formula's code: see omega.board.formula.package. -#}
include:
  - rpiomega.modules
  - rpiomega.library
