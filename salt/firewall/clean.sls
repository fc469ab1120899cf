{#- Deletes our table. The package nftables is kept: Docker and the owner may need it. -#}
firewall.clean.service:
  service.dead:
    - name: rpiomega-firewall
    - enable: False

firewall.clean.table:
  cmd.run:
    - name: nft delete table inet rpiomega
    - onlyif: nft list table inet rpiomega
    - require:
      - service: firewall.clean.service

firewall.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-firewall.service
      - /etc/systemd/system/nftables.service.d/rpiomega.conf
      - /etc/rpiomega/firewall.nft
    - require:
      - cmd: firewall.clean.table
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: firewall.clean.files
