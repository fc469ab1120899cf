{#- Removes the supervisor's files and the apps' versions. The apps' data and the packages are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

apps.clean:
  service.dead:
    - names: [rpiomega-boot-event.timer, rpiomega-update-check.timer]
    - enable: False
  file.absent:
    - require:
      - service: apps.clean
    - names:
      {%- for unit in ['boot-event.service', 'boot-event.timer', 'update-check.service', 'update-check.timer'] %}
      - /etc/systemd/system/rpiomega-{{ unit }}
      {%- endfor %}
      - /var/lib/rpiomega/events
      - {{ omega.consul.programs }}/supervisor.sh
      - {{ omega.consul.programs }}/supervise-app
      - {{ omega.consul.programs }}/omega
      - {{ omega.apps.versions }}
