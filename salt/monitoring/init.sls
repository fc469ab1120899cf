{#- The collector and node_exporter on every node, and Prometheus on the monitoring node; without a history, only the
    collector. See docs/how-to/monitoring.md. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set monitoring = omega.monitoring %}

{% if monitoring.node %}
include:
  - monitoring.collector
  {%- if monitoring.history %}
  - monitoring.exporter
  {%- elif salt['file.file_exists']('/etc/systemd/system/rpiomega-node-exporter.service') %}
  - monitoring.exporter_clean
  {%- endif %}
  {%- if monitoring.history and monitoring.node == grains['id'] %}
  - monitoring.prometheus
  {%- elif salt['file.file_exists'](monitoring.config_dir ~ '/prometheus.yml') %}
  - monitoring.prometheus_clean
  {%- endif %}
{% elif salt['file.file_exists'](monitoring.collector_settings) %}
include:
  - monitoring.clean
{% endif %}
