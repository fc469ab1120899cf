{#- Removes the alert rules, Alertmanager, and this node's copy of the receivers' secrets. -#}
{% from 'rpiomega/map.jinja' import omega, packages with context %}
{% import 'monitoring/package.jinja' as package with context %}

alerts.clean.alertmanager:
  service.dead:
    - name: rpiomega-alertmanager
    - enable: False

{{ package.removed('alerts.clean.package', 'prometheus-alertmanager', packages) }}

alerts.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-alertmanager.service
      - {{ omega.monitoring.rules_dir }}/rpiomega.yml
      - /var/lib/{{ omega.alerts.state_directory }}
      - /var/lib/private/{{ omega.alerts.state_directory }}
      - {{ omega.alerts.config_dir }}
    - require:
      - service: alerts.clean.alertmanager
  cmd.run:
    - name: |
        systemctl daemon-reload
        if systemctl is-active --quiet rpiomega-prometheus; then systemctl reload rpiomega-prometheus; fi
    - onchanges:
      - file: alerts.clean.files
