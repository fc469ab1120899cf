{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - catch_up.answers_clean

catch_up.clean:
  service.dead:
    - names: [rpiomega-catch-up.timer, rpiomega-catch-up.service]
    - enable: False
  file.absent:
    - names:
      - /etc/systemd/system/multi-user.target.wants/rpiomega-catch-up-keys.service
      - /etc/systemd/system/rpiomega-catch-up-keys.service
      - /etc/systemd/system/rpiomega-catch-up.service
      - /etc/systemd/system/rpiomega-catch-up.timer
      - /run/rpiomega-in-contact
      - {{ omega.catch_up.record }}
    - require:
      - service: catch_up.clean
