{#- Stops the package cache. All packages are kept: the owner may have installed them before, or use them by now. -#}
{% set config = '/etc/apt-cacher-ng/zz_rpiomega.conf' %}

packages.clean.cache:
  service.dead:
    - name: apt-cacher-ng
    - enable: False
    - onlyif: test -e {{ config }}

packages.clean.files:
  file.absent:
    - names:
      - /etc/apt/apt.conf.d/81rpiomega-cache
      - /usr/local/lib/rpiomega/apt-cache-proxy
      - {{ config }}
    - require:
      - service: packages.clean.cache
