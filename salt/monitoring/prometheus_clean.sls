{#- Removes Prometheus from this node. The history is kept. -#}
{% from 'rpiomega/map.jinja' import omega, packages with context %}
{% import 'monitoring/package.jinja' as package with context %}

monitoring.prometheus_clean.units:
  service.dead:
    - names:
      - rpiomega-prometheus-api.socket
      - rpiomega-prometheus-api.service
      - rpiomega-prometheus.service
    - enable: False

{{ package.removed('monitoring.prometheus_clean.package', 'prometheus', packages) }}

monitoring.prometheus_clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-prometheus-api.socket
      - /etc/systemd/system/rpiomega-prometheus-api.service
      - /etc/systemd/system/rpiomega-prometheus-save.service
      - /etc/systemd/system/rpiomega-prometheus-save.timer
      - /etc/systemd/system/rpiomega-prometheus.service
      - {{ omega.monitoring.config_dir }}/prometheus.yml
    - require:
      - service: monitoring.prometheus_clean.units
      - file: monitoring.prometheus_clean.package
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: monitoring.prometheus_clean.files
