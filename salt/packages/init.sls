{% from 'rpiomega/map.jinja' import omega, packages, roles with context %}

include:
  - packages.dpkg
  {% if 'master' in roles %}
  - packages.cache
  {% endif %}
  - packages.proxy

{#- Two states, because a recovery defers the first. Services may need the site's packages, such as nfs-common.

    All states of a run that have `aggregate` share one run of apt, at the place of the first. Each needs `pkgs`: Salt
    would drop the first one's `name`. Salt ignores their requisites, so a package that needs a file first stays out. So
    do the site's packages, so that a wrong name fails only their state. #}
{% for state, names in [('development', omega.packages.development), ('extra', packages)] if names %}
packages.{{ state }}:
  pkg.installed:
    - pkgs: {{ names | unique | list | json }}
    - install_recommends: False
    {#- Seconds. On a new node, the state docker has just updated the package lists; those before it cannot tell. #}
    - cache_valid_time: 900
    - aggregate: {{ state == 'development' }}
    - require:
      - file: packages.proxy
{% endfor %}
