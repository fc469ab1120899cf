{#- The collector of the rpiomega_* metrics, which runs in the unit of consul.health. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}
{% set monitoring = omega.monitoring %}
{% set has_receiver = monitoring.heartbeat or monitoring.alerts.values() | select | list %}
{% set has_backups = omega.backup.enabled %}
{% set drill_days = omega.limits.drill_days.get(omega.backup.drill.every, 0) %}

monitoring.collector.settings:
  file.serialize:
    - name: {{ monitoring.collector_settings }}
    - serializer: json
    - dataset:
        output: {{ monitoring.text_dir }}/rpiomega.prom
        manager: {{ 'manager' in roles }}
        node: {{ grains['id'] | json }}
        ingress: {{ omega.ingress.address | json }}
        {%- if not monitoring.history %}
        {%- if has_receiver and monitoring.node == grains['id'] %}
        backup_alerts:
          cluster: {{ omega.cluster | json }}
          alertmanager: http://{{ monitoring.alertmanager }}
        {%- endif %}
        {%- elif monitoring.node == grains['id'] %}
        history: {{ monitoring.storage }}
        {%- elif monitoring.deputy == grains['id'] %}
        deputy:
          cluster: {{ omega.cluster | json }}
          node: {{ monitoring.node | json }}
          address: {{ omega.nodes[monitoring.node].address }}
          port: {{ monitoring.deputy_port }}
          alertmanager: http://{{ monitoring.alertmanager }}
        {%- endif %}
        backup_max_age: {{ omega.backup.max_age * 3600 if has_backups else 0 }}
        drill_max_age: {{ drill_days * 86400 if has_backups else 0 }}
        {%- if omega.backup.node == grains['id'] %}
        backup_disk: {{ omega.backup.disk | json }}
        {%- endif %}
    - mode: '0644'

monitoring.collector:
  systemd_unit.running:
    - name: rpiomega-consul-health
    - watch:
      - file: monitoring.collector.settings
