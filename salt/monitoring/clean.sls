{#- Removes Prometheus, node_exporter and the collector. The history is kept. -#}
{% from 'rpiomega/map.jinja' import omega, packages with context %}
{% import 'monitoring/package.jinja' as package with context %}

include:
  - monitoring.prometheus_clean

monitoring.clean.exporter:
  service.dead:
    - name: rpiomega-node-exporter
    - enable: False

{{ package.removed('monitoring.clean.package', 'prometheus-node-exporter', packages) }}

{#- init.sls includes this file while the collector's settings exist, so a failed removal is repeated. #}
monitoring.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-node-exporter.service
      - {{ omega.monitoring.config_dir }}
      - {{ omega.monitoring.collector_settings }}
    - require:
      - service: monitoring.clean.exporter
      - file: monitoring.clean.package
      - sls: monitoring.prometheus_clean
  cmd.run:
    - name: systemctl daemon-reload && systemctl try-restart rpiomega-consul-health
    - onchanges:
      - file: monitoring.clean.files

monitoring.clean.metrics:
  file.absent:
    - name: {{ omega.monitoring.text_dir }}/rpiomega.prom
    - require:
      - cmd: monitoring.clean.files
