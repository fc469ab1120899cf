{#- Holds the addresses of this node's apps, and runs only while one has an address. See omega.apps.address. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles with context %}
{#- The ports that stay closed at the address of an app on the host network. #}
{% set ports = [
    omega.users.port, omega.replication.port, omega.apps.channel_port, omega.dashboard.port, omega.dashboard.facts_port,
    omega.monitoring.exporter_port, omega.monitoring.deputy_port, omega.names.resolver_port] %}
{% do ports.extend(omega.firewall.cluster_ports.tcp + omega.firewall.cluster_ports.udp) %}
{% do ports.extend(omega.rest_server.ports.values()) %}
{% do ports.extend(omega.ingress.ports.values()) %}
{% if 'master' in roles %}
{% do ports.extend(omega.registry.ports.values()) %}
{% if omega.cache.packages %}{% do ports.append(omega.cache.packages_port) %}{% endif %}
{% if omega.cache.images %}{% do ports.append(omega.image_cache.port) %}{% endif %}
{% endif %}

include:
  - packages.dpkg
  - rpiomega.library

{% if not omega.firewall.enabled and not salt['file.file_exists']('/usr/sbin/nft') %}
apps.addresses.package:
  pkg.installed:
    - name: nftables
    - install_recommends: False
    - cache_valid_time: 900
{% endif %}

apps.addresses.settings:
  file.serialize:
    - name: /etc/rpiomega/addresses.json
    - serializer: json
    - makedirs: True
    - dataset:
        address: {{ node.get('address', '') | json }}
        ports: {{ ports | sort | json }}
        ingress: {{ omega.ingress.address | json }}
        is_manager: {{ ('manager' in roles) | json }}

apps.addresses:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-addresses.service:
        - contents: |
            # Managed by Salt, salt/apps/addresses.sls.
            # Library: {{ omega.package.library }}
            [Unit]
            Description=Holds the addresses of apps
            # nftables.service flushes all tables. Whoever else does so has to restart Docker.
            PartOf=docker.service nftables.service
            After=nftables.service
            StartLimitIntervalSec=0

            [Service]
            ExecStart=/usr/bin/python3 -IB {{ omega.consul.programs }}/omega/run.py omega.apps.address.daemon
            WatchdogSec=15
            WatchdogSignal=SIGKILL
            Restart=on-failure
            RestartSec=1
            OOMScoreAdjust=-1000
            CPUWeight=10000
            NoNewPrivileges=yes
      - /etc/systemd/system/rpiomega-addresses.path:
        - contents: |
            # Managed by Salt, salt/apps/addresses.sls.
            [Path]
            DirectoryNotEmpty=/run/rpiomega/addresses
            MakeDirectory=yes
    - require:
      - rpiomega_library: rpiomega.library
