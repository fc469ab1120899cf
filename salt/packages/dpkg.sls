{#- Runs before any package is installed: apt refuses to work after an interrupted installation. -#}
packages.dpkg:
  dpkg.configured:
    - order: first
