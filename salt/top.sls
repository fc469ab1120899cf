{#- The states of each node, in order. Roles come from the pillar, never from grains, which a node can forge. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}
base:
  '*':
    - rpiomega.modules
    - packages.proxy
    - time
    - journal
    - swap
    - upgrades
    - docker
    {#- After docker, because the site's packages may come from Docker's repository, such as docker-compose-plugin. #}
    - packages
    {% if 'master' in roles %}
    - registry
    {% endif %}
    - b2
    - consul
    {% if omega.swarm.enabled %}
    - swarm
    {% endif %}
    - backup
    {% if 'master' in roles and not opts.get('rpiomega_masterless') %}
    - repo
    {% endif %}
