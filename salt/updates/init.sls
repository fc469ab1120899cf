{#- The master's timer for the apps that have `x-update: auto`. See docs/how-to/updates.md. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - rpiomega.library

updates.units:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-auto-update.service:
        - source: salt://updates/files/auto-update.service
      - /etc/systemd/system/rpiomega-auto-update.timer:
        - source: salt://updates/files/auto-update.timer
    - template: jinja
    - context: {{ {'library': omega.consul.programs, 'start': omega.updates.window.split('-')[0]} | json }}
    - mode: '0644'

updates.timer:
  systemd_unit.running:
    - name: rpiomega-auto-update.timer
    - enable: True
    - require:
      - rpiomega_library: rpiomega.library
      - file: updates.units
