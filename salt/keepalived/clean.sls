{#- Releases ingress.address. The package is kept: the owner may use it. -#}
keepalived.clean.service:
  service.dead:
    - names:
      - rpiomega-keepalived
      - rpiomega-ingress-ports
    - enable: False

keepalived.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-keepalived.service
      - /etc/systemd/system/rpiomega-ingress-ports.service
      - /etc/rpiomega/keepalived.conf
      - /etc/rpiomega/ingress-ports.nft
      - /etc/rpiomega/ingress-responds
    - require:
      - service: keepalived.clean.service
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: keepalived.clean.files
