{#- https://CLUSTER.local on each manager, and on each node the facts that it shows. systemd starts both programs on
    demand; they are rpiomega.health.dashboard.household and .facts. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles with context %}
{% set dashboard = omega.dashboard %}
{% set is_manager = 'manager' in roles %}
{% set units = '/etc/systemd/system/rpiomega-' %}

{% if omega.ingress.address %}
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
  - rpiomega.library
  {%- if not is_manager and salt['file.file_exists'](units ~ 'dashboard.socket') %}
  - dashboard.page_clean
  {%- endif %}

{#- A rpiomega.health.site_outline.SiteOutline. #}
dashboard.settings:
  file.serialize:
    - name: {{ dashboard.settings }}
    - serializer: json
    - mode: '0644'
    - dataset: {{ {
        'cluster': omega.cluster,
        'entries': entries,
        'backup': {
          'enabled': omega.backup.enabled,
          'disk': omega.backup.disk,
          'bucket': omega.backup.bucket,
          'max_age': omega.backup.max_age,
          'drill': {'every': omega.backup.drill.every},
        },
        'backup_node': omega.backup.node,
        'dashboard': {'tiles': dashboard.tiles},
        'formula': {'remote': omega.formula.remote != ''},
        'ingress': {'address': ingress.address, 'domain': ingress.domain, 'dashboard': ingress.dashboard},
        'monitoring': {'receivers': receivers | select | list != [], 'history': monitoring.history},
        'monitoring_node': monitoring.node,
        'monitoring_deputy': monitoring.deputy,
        'swarm': {'enabled': true},
      } | json }}

dashboard.units:
  file.managed:
    - names:
      - {{ units }}facts.socket:
        - source: salt://dashboard/files/facts.socket
      - {{ units }}facts@.service:
        - source: salt://dashboard/files/facts@.service
      {%- if is_manager %}
      - {{ units }}dashboard.socket:
        - source: salt://dashboard/files/dashboard.socket
      - {{ units }}dashboard.service:
        - source: salt://dashboard/files/dashboard.service
      {%- endif %}
    - template: jinja
    - context:
        programs: {{ omega.consul.programs }}
        library: {{ omega.package.library | json }}
        dashboard: {{ dashboard | json }}
        address: {{ node.address }}
        node: {{ grains['id'] | json }}
    - mode: '0644'
    - require:
      - rpiomega_library: rpiomega.library

dashboard.facts:
  systemd_unit.running:
    - name: rpiomega-facts.socket
    - enable: True
    - require:
      - file: dashboard.settings
    - watch:
      - file: dashboard.units

{% if is_manager %}
dashboard.packages:
  pkg.installed:
    - pkgs: {{ omega.packages.groups.dashboard | json }}
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True

{#- The page keeps the password that it has. #}
{% set problem = pillar.get('rpiomega_secrets', {}).get('dashboard', {}).get('problem') %}
{% if problem %}
dashboard.password:
  test.fail_without_changes:
    - comment: {{ problem | json }}
    - require_in:
      - file: dashboard.secrets
{% endif %}

dashboard.secrets:
  file.managed:
    - names:
      - /etc/rpiomega/dashboard.password:
        - contents_pillar: rpiomega_secrets:dashboard:password
      - /etc/rpiomega/dashboard.key:
        - contents_pillar: rpiomega_secrets:dashboard:session_key
    - show_changes: False
    - mode: '0600'

dashboard.page:
  systemd_unit.running:
    - name: rpiomega-dashboard.socket
    - enable: True
    - require:
      - pkg: dashboard.packages
    - watch:
      - rpiomega_library: rpiomega.library
      - file: dashboard.settings
      - file: dashboard.secrets
      - file: dashboard.units
{% endif %}
{% elif not omega.ingress.address and salt['file.file_exists'](dashboard.settings) %}
include:
  - dashboard.clean
{% endif %}

{#- Also on a master without the page: a manager that returns asks it whether its password is still valid. #}
{% if opts.file_client != 'local' %}
dashboard.revision:
  revision.recorded:
    - name: page
    {%- if omega.ingress.address and is_manager %}
    - require:
      - systemd_unit: dashboard.page
    {%- endif %}
{% endif %}
