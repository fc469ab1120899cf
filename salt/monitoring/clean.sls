{#- Removes Prometheus, node_exporter and the collector. The history is kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - monitoring.prometheus_clean
  - monitoring.exporter_clean

{#- init.sls includes this file while the collector's settings exist, so a failed removal is repeated. #}
monitoring.clean.files:
  file.absent:
    - names:
      - {{ omega.monitoring.config_dir }}
      - {{ omega.monitoring.collector_settings }}
    - require:
      - sls: monitoring.exporter_clean
      - sls: monitoring.prometheus_clean
  cmd.run:
    - name: systemctl try-restart rpiomega-consul-health
    - onchanges:
      - file: monitoring.clean.files

monitoring.clean.metrics:
  file.absent:
    - name: {{ omega.monitoring.text_dir }}/rpiomega.prom
    - require:
      - cmd: monitoring.clean.files
