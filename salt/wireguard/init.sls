{#- The tunnel to the remote nodes. The ext_pillar renders each node's configuration from the public keys that the
    bootstrap has recorded. A run without the ext_pillar (salt-ssh) leaves the tunnel unchanged. -#}
{% set config = pillar.get('rpiomega_wireguard') %}
{% set unit = 'wg-quick@wg-rpiomega.service' %}

{% if config %}
include:
  - packages.dpkg

wireguard.packages:
  pkg.installed:
    - pkgs:
      - wireguard-tools
      {%- if not salt['file.directory_exists']('/sys/module/wireguard') %}
      - wireguard-go
      {%- endif %}
    - install_recommends: False
    - cache_valid_time: 900

wireguard.tunnel:
  wireguard.configured:
    - name: wg-rpiomega
    - config: {{ config | json }}
    - require:
      - pkg: wireguard.packages
{% elif 'rpiomega_secrets' in pillar and salt['file.file_exists']('/etc/wireguard/wg-rpiomega.conf') %}
{#- The last remote node is gone. The key is kept for the next one. #}
wireguard.tunnel:
  service.dead:
    - name: {{ unit }}
    - enable: False
{% endif %}
