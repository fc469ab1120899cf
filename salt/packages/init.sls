{% from 'rpiomega/map.jinja' import omega, packages, roles with context %}

include:
  - packages.dpkg
  {% if 'master' in roles %}
  - packages.cache
  {% endif %}
  - packages.proxy

packages.development:
  pkg.installed:
    - pkgs: {{ (omega.packages.development + packages) | unique | json }}
    - install_recommends: False
    {#- Seconds. On a new node, the state docker has just updated the package lists. #}
    - cache_valid_time: 900
    - require:
      - file: packages.proxy
