{#- The states of each node, in order. Roles come from the pillar, never from grains, which a node can forge. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}
{#- The top file of the site's salt/, which _pillar/rpiomega_site.py has found on the master. -#}
{% if pillar.get('rpiomega_site_top') %}
include:
  - site-top
{% endif %}
base:
  {#- All nodes. Not '*': an included top file replaces the entries that have the same target. #}
  '**':
    - rpiomega.modules
    - admins
    - packages.proxy
    - arp
    - wifi
    - time
    - swap
    - docker
    {#- Before Consul, the swarm and the caches listen. After docker, whose packages usually bring nftables. #}
    - firewall
    - wireguard
    {% if 'master' in roles %}
    - image_cache
    {#- The first Consul server needs up to 10 s to elect itself, and does so during the next states. #}
    - consul.agent
    {% endif %}
    {#- It syncs the card, which would later have to wait for the images and the b2 command. #}
    - rpiomega.library
    {% if 'master' not in roles %}
    - consul.image
    {% endif %}
    {% if omega.ingress.address and 'manager' in roles %}
    - ingress.image
    {% endif %}
    {#- Early, because the master needs the server for its state `backup`. #}
    {% if omega.backup.node == grains['id'] %}
    - backup.server
    {% endif %}
    {#- After docker, because the site's packages may come from Docker's repository, such as docker-compose-plugin. #}
    - packages
    - b2.cli
    - journal
    - minion
    - memory
    - watchdog
    - upgrades
    {#- The master registers the tokens before the other agents start: they cache a rejection for up to 30 s. #}
    {% if 'master' in roles %}
    - consul
    {% endif %}
    {#- Before ingress, which includes swarm: deployments need these states, and the network of the ingress. #}
    {% if omega.swarm.enabled %}
    - registry
    - names.resolver
    - apps
    {% endif %}
    {% if 'master' not in roles %}
    - consul
    {% endif %}
    {% if omega.swarm.enabled %}
    - replication
    {% endif %}
    - ingress
    {% if omega.swarm.enabled %}
    - swarm
    - keepalived
    - names
    {% endif %}
    {#- Also without a swarm: it records a revision, and a node without that one counts as behind. #}
    - dashboard
    - catch_up
    - acme
    - backup
    - monitoring
    - alerts
    {#- Late, because it waits for b2.cli. #}
    - b2
    {% if 'master' in roles and not opts.get('rpiomega_masterless') %}
    {% if omega.swarm.enabled %}
    - updates
    {% endif %}
    - repo
    {% endif %}
    - catch_up.applied
