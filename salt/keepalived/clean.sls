{#- Releases ingress.address. The package is kept: the owner may use it. -#}
keepalived.clean.service:
  service.dead:
    - name: rpiomega-keepalived
    - enable: False

keepalived.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-keepalived.service
      - /etc/rpiomega/keepalived.conf
      - /etc/rpiomega/ingress-responds
    - require:
      - service: keepalived.clean.service
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: keepalived.clean.files
