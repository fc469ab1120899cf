{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - dashboard.page_clean

dashboard.clean:
  service.dead:
    - name: rpiomega-facts.socket
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-facts.socket
      - /etc/systemd/system/rpiomega-facts@.service
      - {{ omega.dashboard.settings }}
    - require:
      - service: dashboard.clean
