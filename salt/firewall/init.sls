{#- An nftables table of our own. The bootstrap adds new addresses to it: see omega.board.network.firewall. -#}
{% from 'rpiomega/map.jinja' import omega, master, node, roles with context %}
{% from 'ingress/clients.jinja' import private_networks with context %}
{% set ruleset = '/etc/rpiomega/firewall.nft' %}
{% set master_ports = omega.registry.ports.values() | list %}
{% if omega.cache.packages %}{% do master_ports.append(omega.cache.packages_port) %}{% endif %}
{% if omega.cache.images %}{% do master_ports.append(omega.image_cache.port) %}{% endif %}
{% set pools = [] %}
{% for pool in omega.swarm.default_addr_pool %}
{% set address, _, length = pool.partition('/') %}
{% set bytes, size = address.split('.') | map('int') | list, 2 ** (32 - length | int) %}
{% set number = ((bytes[0] * 256 + bytes[1]) * 256 + bytes[2]) * 256 + bytes[3] %}
{% do pools.append({'network': '%#x' % (number - number % size), 'mask': '%#x' % (2 ** 32 - size)}) %}
{% endfor %}
{#- The routing mesh would publish every port on a remote node's public address, so its default is to drop. SSH stays
    open to all, because the address at home changes. 51900 is omega.board.network.wireguard.PORT. #}
{% set remote = true if node.get('remote') or node.get('cloud') else false %}
{% set firewall = dict(omega.firewall) %}
{% if remote %}
{% set anywhere = ['0.0.0.0/0', '::/0'] %}
{% set public = {omega.users.port ~ '/tcp': anywhere, '51900/udp': anywhere, 'default': []} %}
{% do firewall.update({'allow': dict(firewall.allow, **public)}) %}
{% endif %}
{#- Docker names the bridge of a network br-ID. A bridge such as br-lan is the owner's, and may lead to the LAN. #}
{% set other_bridges = [] %}
{% for name in grains.get('ip4_interfaces', {}) | sort if name | regex_match('(br-(?![0-9a-f]{12}$))') %}
{% do other_bridges.append(name) %}
{% endfor %}
{% set addresses = omega.get('nodes', {}).values() | map(attribute='address') | list %}
{#- Read as text, so that a damaged record cannot stop the apply that repairs it. #}
{% set record = salt['file.read'](omega.catch_up.record) if salt['file.file_exists'](omega.catch_up.record) else '' %}
{% set known = record | regex_search('"addresses": .((?:"[0-9.]+"(?:, )?)+)') %}
{% set former_nodes = known[0].replace('"', '').split(', ') | reject('in', addresses) | list if known else [] %}
{% set private_ipv6 = ['fc00::/7', 'fe80::/10'] %}
{% for network in omega.ingress.private_networks if ':' in network %}{% do private_ipv6.append(network) %}{% endfor %}
{% set managers = [] %}
{% for entry in omega.get('nodes', {}).values() if 'manager' in entry.get('roles', []) %}
{% do managers.append(entry.address) %}
{% endfor %}

{% if omega.firewall.enabled %}
{% if not salt['file.file_exists']('/usr/sbin/nft') %}
include:
  - packages.dpkg

{#- The package leaves nftables.service disabled. That service flushes all tables, including Docker's. #}
firewall.package:
  pkg.installed:
    - name: nftables
    - install_recommends: False
    - cache_valid_time: 900
    - require_in:
      - cmd: firewall.table
{% endif %}

firewall.ruleset:
  file.managed:
    - name: {{ ruleset }}
    - source: salt://firewall/files/ruleset.nft
    - template: jinja
    - context:
        firewall: {{ firewall | json }}
        remote: {{ remote | json }}
        addresses: {{ addresses | json }}
        former_nodes: {{ former_nodes | json }}
        revisions_port: {{ omega.catch_up.port }}
        ssh_port: {{ omega.users.port }}
        private_ipv6: {{ private_ipv6 | json }}
        is_master: {{ ('master' in roles) | json }}
        master_address: {{ master.get('address', '') | json }}
        master_ports: {{ master_ports | json }}
        pull_port: {{ omega.registry.ports.pull }}
        channel_port: {{ omega.apps.channel_port }}
        replication_port: {{ omega.replication.port }}
        backup_ports: {{ omega.rest_server.ports | json }}
        pools: {{ pools | json }}
        ingress_address: {{ omega.ingress.address | json }}
        ingress_ports: {{ omega.ingress.ports.values() | sort | join(', ') | json }}
        ingress_clients: {{ (private_networks if omega.ingress.address and 'manager' in roles else []) | json }}
        exporter_port: {{ omega.monitoring.exporter_port }}
        scraper: {{ (omega.nodes[omega.monitoring.node].address if omega.monitoring.node else '') | json }}
        deputy: {{ (omega.nodes[omega.monitoring.deputy].address if omega.monitoring.deputy else '') | json }}
        deputy_port: {{ omega.monitoring.deputy_port }}
        managers: {{ managers | json }}
        resolver_port: {{ omega.names.resolver_port }}
        dashboard: {{ omega.dashboard | json }}
        other_bridges: {{ other_bridges | json }}
    - makedirs: True

{#- Loads the file on every run and compares the result, without the set that packets fill. This also repairs a table
    that was flushed or edited. #}
firewall.table:
  cmd.run:
    - name: |
        rules() { nft list table inet rpiomega 2>&1 | sed '/set own_prefixes/,/^.}/d'; }
        before=$(rules)
        if ! nft --file {{ ruleset }}; then
            echo "{{ grains['id'] }} cannot load {{ ruleset }}: reboot if the kernel was updated;" \
                "for a kernel without nf_tables, set firewall.enabled to false in the site file" >&2
            exit 1
        fi
        [ "$before" = "$(rules)" ] || echo "changed=yes comment='Loaded {{ ruleset }}'"
    - shell: /bin/sh
    - stateful:
      - test_name: nft list table inet rpiomega >/dev/null 2>&1 || echo "changed=yes comment='Would load {{ ruleset }}'"
    - require:
      - file: firewall.ruleset

firewall.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-firewall.service
    - contents: |
        # Written by rpiomega. Stopping this unit keeps the table loaded.
        [Unit]
        Description=rpiomega firewall
        DefaultDependencies=no
        RequiresMountsFor={{ ruleset }}
        Wants=network-pre.target
        Before=network-pre.target docker.service

        [Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=/usr/sbin/nft --file {{ ruleset }}
        ExecReload=/usr/sbin/nft --file {{ ruleset }}

        [Install]
        WantedBy=sysinit.target

firewall.nftables_service:
  file.managed:
    - name: /etc/systemd/system/nftables.service.d/rpiomega.conf
    - makedirs: True
    - contents: |
        # Written by rpiomega. This service flushes all tables, so load rpiomega's table again.
        [Service]
        ExecStartPost=-/usr/sbin/nft --file {{ ruleset }}
        ExecReload=-/usr/sbin/nft --file {{ ruleset }}
        ExecStopPost=-/usr/sbin/nft --file {{ ruleset }}

firewall.units:
  systemd_unit.loaded:
    - units: [rpiomega-firewall, nftables]
    - onchanges:
      - file: firewall.unit
      - file: firewall.nftables_service

firewall.service:
  systemd_unit.running:
    - name: rpiomega-firewall
    - enable: True
    - require:
      - cmd: firewall.table
      - systemd_unit: firewall.units
{% elif salt['file.file_exists'](ruleset) %}
include:
  - firewall.clean
{% endif %}

{#- Also without a firewall: a board that was removed learns that from this record. See salt/catch_up. #}
{% if opts.file_client != 'local' %}
firewall.members:
  revision.recorded:
    - name: members
    {%- if omega.firewall.enabled %}
    - require:
      - cmd: firewall.table
    {%- endif %}
{% endif %}
