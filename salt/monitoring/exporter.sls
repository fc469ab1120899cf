{#- node_exporter, which also serves the collector's metrics. -#}
{% from 'rpiomega/map.jinja' import omega, node, packages with context %}
{% import 'monitoring/package.jinja' as package with context %}
{% set monitoring = omega.monitoring %}

include:
  - packages.dpkg

{{ package.installed('monitoring.exporter.package', omega.packages.groups.exporter | first, packages) }}

{#- `formula.followed` renders every SLS, so this one must also render while `monitoring.node` is empty. #}
monitoring.exporter.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-node-exporter.service
    - source: salt://monitoring/files/node-exporter.service
    - template: jinja
    - context:
        listen: {{ node.address }}:{{ monitoring.exporter_port }}
        scraper: {{ omega.nodes.get(monitoring.node, node).address }}
        text_dir: {{ monitoring.text_dir }}
        limits: {{ omega.limits | json }}
    - mode: '0644'

monitoring.exporter:
  systemd_unit.running:
    - name: rpiomega-node-exporter
    - enable: True
    - require:
      - pkg: monitoring.exporter.package
    - watch:
      - file: monitoring.exporter.unit
