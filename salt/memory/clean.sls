{% from 'rpiomega/map.jinja' import omega with context %}
{% set memory = omega.memory %}

memory.clean.reserve:
  file.absent:
    - names:
      {%- for unit in memory.services | list + memory.others | list + ['system.slice'] %}
      - /etc/systemd/system/{{ unit }}.d/{{ memory.drop_in }}
      {%- endfor %}

memory.clean.reload:
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: memory.clean.reserve
