{#- Deletes the tunnel and its key. The packages are kept: the owner may have other tunnels. -#}
{% set unit = 'wg-quick@wg-rpiomega.service' %}

wireguard.clean.service:
  service.dead:
    - name: {{ unit }}
    - enable: False

wireguard.clean.files:
  file.absent:
    - names:
      - /etc/wireguard/wg-rpiomega.conf
      - /etc/systemd/system/{{ unit }}.d
      - /usr/local/lib/rpiomega/wireguard-go
    - require:
      - service: wireguard.clean.service
