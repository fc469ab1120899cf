{#- The name server and the CA with which apps call https://NAME.local; omega.apps.run.local_names gives them both.

    dnsmasq forwards all other names to the node's own name servers. It does not use port 53, which a DNS server of the
    owner may need: nftables redirects one link-local address to it. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles, docker with context %}
{% set names = omega.names %}
{% set config = names.ca.rpartition('/')[0] %}
{% set has_ca = pillar.get('rpiomega_secrets', {}).get('local_ca') %}

{% if omega.ingress.address and omega.firewall.enabled and not (node.get('remote') or node.get('cloud')) %}
include:
  - packages.dpkg
  - firewall

names.resolver.package:
  pkg.installed:
    - pkgs: {{ omega.packages.groups.resolver | json }}
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True

names.resolver.config:
  file.managed:
    - name: {{ config }}/dnsmasq.conf
    - makedirs: True
    - dir_mode: '0755'
    - contents: |
        # Managed by Salt, salt/names/resolver.sls.
        port={{ names.resolver_port }}
        no-hosts
        cache-size=0
        all-servers
        {%- if 'manager' in roles %}
        addn-hosts=/run/rpiomega-names/hosts
        servers-file=/run/rpiomega-names/servers
        {%- else %}
        {%- for entry in omega.nodes.values() if 'manager' in entry.get('roles', []) %}
        server=/local/{{ entry.address }}#{{ names.resolver_port }}
        {%- endfor %}
        {%- endif %}
        {%- for address in docker.daemon.get('dns', []) %}
        no-resolv
        server={{ address }}
        {%- endfor %}

names.resolver.files:
  file.managed:
    - names:
      - {{ config }}/redirect.nft:
        - source: salt://names/files/redirect.nft
      - /etc/systemd/system/rpiomega-resolver.service:
        - source: salt://names/files/resolver.service
    - template: jinja
    - context: {{ {'names': names, 'address': node.address, 'config': config} | json }}
    - require:
      - file: names.resolver.config

names.resolver:
  systemd_unit.running:
    - name: rpiomega-resolver
    - enable: True
    - require:
      - pkg: names.resolver.package
      - cmd: firewall.table
    - watch:
      - file: names.resolver.config
      - file: names.resolver.files

{% if has_ca %}
names.resolver.ca:
  file.managed:
    - name: {{ names.ca }}
    - contents_pillar: rpiomega_secrets:local_ca:root
    - show_changes: False
    - require:
      - systemd_unit: names.resolver
{% endif %}
{% elif salt['file.file_exists'](names.ca) %}
{#- The resolver stays until a reset: running containers depend on it. #}
names.resolver.ca:
  file.absent:
    - name: {{ names.ca }}
{% endif %}
