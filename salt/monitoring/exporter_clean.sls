{#- Removes node_exporter from this node. -#}
{% from 'rpiomega/map.jinja' import packages with context %}
{% import 'monitoring/package.jinja' as package with context %}

monitoring.exporter_clean.service:
  service.dead:
    - name: rpiomega-node-exporter
    - enable: False

{{ package.removed('monitoring.exporter_clean.package', 'prometheus-node-exporter', packages) }}

monitoring.exporter_clean.unit:
  file.absent:
    - name: /etc/systemd/system/rpiomega-node-exporter.service
    - require:
      - service: monitoring.exporter_clean.service
      - file: monitoring.exporter_clean.package
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: monitoring.exporter_clean.unit
