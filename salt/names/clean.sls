{#- Withdraws the names, and deletes this node's certificates and its copies of the CA and of the routes. Avahi is kept:
most images have it. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

names.clean.service:
  service.dead:
    - name: rpiomega-names
    - enable: False

names.clean.certificates:
  cmd.run:
    - name: rm -f {{ omega.ingress.dynamic_dir }}/*.local.yml {{ omega.ingress.dynamic_dir }}/unavailable.yml
    - onlyif: ls {{ omega.ingress.dynamic_dir }}/*.local.yml
    - require:
      - service: names.clean.service

names.clean.files:
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-names.service
      - /etc/rpiomega/local-ca
      - /var/lib/rpiomega/ingress/services.json
    - require:
      - service: names.clean.service
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: names.clean.files
