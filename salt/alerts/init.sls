{#- The alert rules and Alertmanager, on the monitoring node; on its deputy, or without a history, only
    Alertmanager, for omega.health.monitoring.watchdog. See docs/how-to/monitoring.md. -#}
{% from 'rpiomega/map.jinja' import omega, packages with context %}
{% import 'monitoring/package.jinja' as package with context %}
{% set monitoring = omega.monitoring %}
{% set has_receiver = monitoring.heartbeat or monitoring.alerts.values() | select | list %}
{% set has_prometheus = monitoring.history and monitoring.node == grains['id'] %}
{#- The secrets come from the ext_pillar. A run without them (salt-ssh) leaves the alerts unchanged. #}
{% set secrets = pillar.get('rpiomega_secrets', {}).get('alerts') %}

{% if grains['id'] not in (monitoring.node, monitoring.deputy) or not has_receiver %}
{% if salt['file.directory_exists'](omega.alerts.config_dir) %}
include:
  - alerts.clean
{% endif %}
{% elif secrets is not none and 'problem' in secrets %}
alerts.secrets:
  test.fail_without_changes:
    - name: monitoring
    - comment: {{ secrets.problem | json }}
{% elif secrets is not none %}
{% set cloud_nodes = [] %}
{% for name, entry in omega.nodes | dictsort if entry.get('cloud') %}
{% do cloud_nodes.append(name) %}
{% endfor %}
include:
  - packages.dpkg
  {%- if has_prometheus %}
  - monitoring.prometheus
  {%- endif %}

{#- The templates read the secrets from the pillar, so they never appear in the rendered SLS. #}
alerts.config:
  file.managed:
    - names:
      - {{ omega.alerts.config_dir }}/alertmanager.yml:
        - source: salt://alerts/files/alertmanager.yml.jinja
      - {{ omega.alerts.config_dir }}/redact.sed:
        - source: salt://alerts/files/redact.sed.jinja
    - template: jinja
    - context: {{ {'monitoring': monitoring} | json }}
    - show_changes: False
    - makedirs: True
    - dir_mode: '0700'
    - mode: '0600'

{{ package.installed('alerts.package', omega.packages.groups.alertmanager | first, packages) }}

alerts.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-alertmanager.service
    - source: salt://alerts/files/alertmanager.service
    - template: jinja
    - context: {{ {'alerts': omega.alerts, 'listen': monitoring.alertmanager} | json }}
    - mode: '0644'

alerts.alertmanager:
  systemd_unit.running:
    - name: rpiomega-alertmanager
    - enable: True
    - require:
      - pkg: alerts.package
    - watch:
      - file: alerts.config
      - file: alerts.unit

{#- The receiver's name shows that this Alertmanager responds, and not another program that has the port. #}
alerts.alertmanager.ready:
  http.wait_for_successful_query:
    - name: http://{{ monitoring.alertmanager }}/api/v2/receivers
    - match: discard
    - wait_for: 120
    - request_interval: 1
    - onchanges:
      - systemd_unit: alerts.alertmanager

{% if has_prometheus %}
alerts.rules:
  file.managed:
    - name: {{ monitoring.rules_dir }}/rpiomega.yml
    - source: salt://alerts/files/rules.yml.jinja
    - template: jinja
    - context: {{ {
        'cluster': omega.cluster,
        'monitoring': monitoring,
        'limits': omega.limits,
        'cloud_nodes': cloud_nodes,
        'backup_node': omega.backup.node,
      } | json }}
    - show_changes: False
    - mode: '0644'
    - require:
      - file: monitoring.prometheus.directories
    - watch_in:
      - systemd_unit: monitoring.prometheus
{% endif %}
{% endif %}
