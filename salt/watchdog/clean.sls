{% from 'rpiomega/map.jinja' import omega with context %}

watchdog.clean.config:
  file.absent:
    - name: {{ omega.watchdog.config }}
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: watchdog.clean.config
