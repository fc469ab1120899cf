{#- https://CLUSTER.local on each manager, and on each node the facts that it shows. systemd starts both programs on
    demand; they are rpiomega.health.dashboard.household and .facts. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles with context %}
{% set dashboard, is_manager = omega.dashboard, 'manager' in roles %}
{% set digest = pillar.get('rpiomega_programs') %}
{% set units = '/etc/systemd/system/rpiomega-' %}

{% if omega.ingress.address and digest %}
{% set entries = [] %}
{% for name, entry in pillar.rpiomega.nodes.items() %}
{% do entries.append({
    'name': name, 'address': entry.get('address', ''), 'host': entry.get('host', ''),
    'roles': entry.get('roles', ['worker']), 'is_remote': true if entry.get('remote') or entry.get('cloud') else false,
    'cloud': {'provider': entry.cloud.provider} if entry.get('cloud') else none}) %}
{% endfor %}
{% set ingress, monitoring = omega.ingress, omega.monitoring %}
{% set receivers = [monitoring.heartbeat] + monitoring.alerts.values() | list %}
include:
  - packages.dpkg
  {%- if not is_manager and salt['file.file_exists'](units ~ 'dashboard.socket') %}
  - dashboard.page_clean
  {%- endif %}

dashboard.archive:
  file.managed:
    - name: {{ dashboard.programs }}.zip
    - source: salt://rpiomega-programs-{{ digest }}.zip
    - makedirs: True
    - mode: '0644'

{#- The page's user cannot write bytecode, and a board needs seconds to compile. The last file marks a complete copy. #}
{% set is_complete = 'test -e ' ~ dashboard.programs ~ '/' ~ digest %}
dashboard.programs:
  cmd.run:
    - name: |
        set -e
        if {{ is_complete }}; then exit; fi
        rm -rf {{ dashboard.programs }}
        python3 -I -m zipfile --extract {{ dashboard.programs }}.zip {{ dashboard.programs }}
        {%- if is_manager %}
        python3 -I -m compileall -q {{ dashboard.programs }}/rpiomega/health
        {%- endif %}
        sync --file-system {{ dashboard.programs }}
        touch {{ dashboard.programs }}/{{ digest }}
        echo "changed=yes comment='Installed {{ dashboard.programs }}'"
    - shell: /bin/sh
    - umask: '022'
    - stateful:
      - test_name: {{ is_complete }} || echo "changed=yes comment='Would install {{ dashboard.programs }}'"
    - require:
      - file: dashboard.archive

dashboard.settings:
  file.serialize:
    - name: {{ dashboard.settings }}
    - serializer: json
    - mode: '0644'
    - dataset: {{ {
        'cluster': omega.cluster,
        'entries': entries,
        'backup': {'bucket': omega.backup.bucket, 'max_age': omega.backup.max_age, 'drill': omega.backup.drill},
        'formula': {'remote': omega.formula.remote != ''},
        'ingress': {'address': ingress.address, 'domain': ingress.domain, 'dashboard': ingress.dashboard},
        'monitoring': {'receivers': receivers | select | list != []},
        'monitoring_node': monitoring.node,
        'monitoring_deputy': monitoring.deputy,
        'swarm': {'enabled': true},
      } | json }}

dashboard.units:
  file.managed:
    - names:
      {%- for unit in ['facts.socket', 'facts@.service'] + ['dashboard.socket', 'dashboard.service'] * is_manager %}
      - {{ units }}{{ unit }}:
        - source: salt://dashboard/files/{{ unit }}
      {%- endfor %}
    - template: jinja
    - context: {{ {'dashboard': dashboard, 'address': node.address, 'node': grains['id']} | json }}
    - mode: '0644'

{% if is_manager %}
dashboard.packages:
  pkg.installed:
    - pkgs: [python3-flask, python3-packaging, python3-waitress]
    - install_recommends: False
    - cache_valid_time: 900

dashboard.secrets:
  file.managed:
    - names:
      - /etc/rpiomega/dashboard.password:
        - contents_pillar: rpiomega_secrets:dashboard:password
      - /etc/rpiomega/dashboard.key:
        - contents_pillar: rpiomega_secrets:dashboard:session_key
    - show_changes: False
    - mode: '0600'

{#- The next request starts it again. #}
dashboard.restart:
  cmd.run:
    - name: systemctl daemon-reload && systemctl stop rpiomega-dashboard.service
    - onchanges:
      - cmd: dashboard.programs
      - file: dashboard.settings
      - file: dashboard.secrets
      - file: dashboard.units
{% endif %}

dashboard.sockets:
  service.running:
    - names: {{ (['rpiomega-facts.socket'] + ['rpiomega-dashboard.socket'] * is_manager) | json }}
    - enable: True
    - require:
      - cmd: dashboard.programs
      - file: dashboard.settings
      {%- if is_manager %}
      - pkg: dashboard.packages
      - file: dashboard.secrets
      - cmd: dashboard.restart
      {%- endif %}
    - watch:
      - file: dashboard.units
{% elif not omega.ingress.address and salt['file.file_exists'](dashboard.settings) %}
include:
  - dashboard.clean
{% endif %}
