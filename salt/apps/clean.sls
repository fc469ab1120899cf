{#- Removes the supervisor's files and the apps' versions. The apps' data and the packages are kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

{% set haproxy_drop_in = '/etc/systemd/system/haproxy.service.d/rpiomega.conf' %}
{% if salt['file.file_exists'](haproxy_drop_in) %}
apps.clean.haproxy:
  service.disabled:
    - name: haproxy
  file.absent:
    - name: {{ haproxy_drop_in }}
    - require:
      - service: apps.clean.haproxy
{% endif %}

apps.clean.target:
  service.dead:
    - name: rpiomega-apps.target
    - enable: False
  file.absent:
    - name: /etc/systemd/system/rpiomega-apps.target
    - require:
      - service: apps.clean.target

apps.clean.autostart:
  service.dead:
    - name: rpiomega-autostart.service
  file.absent:
    - require:
      - service: apps.clean.autostart
    - names:
      - /etc/systemd/system/docker.service.wants/rpiomega-autostart.service
      - /etc/systemd/system/rpiomega-autostart.service

{#- A pattern that matches no unit is no error. #}
{% if salt['file.file_exists']('/etc/systemd/system/rpiomega-job@.service') %}
apps.clean.jobs:
  service.dead:
    - names: [rpiomega-jobs.path, rpiomega-jobs.service]
  cmd.run:
    - name: systemctl stop 'rpiomega-job@*.timer' 'rpiomega-job@*.service' && rm -f /run/systemd/system/rpiomega-job@*
    - require:
      - service: apps.clean.jobs
  file.absent:
    - require:
      - cmd: apps.clean.jobs
    - names:
      - /run/rpiomega/apps.jobs
      - /etc/systemd/system/rpiomega-jobs.path
      - /etc/systemd/system/rpiomega-jobs.service
      - /etc/systemd/system/rpiomega-job@.service
{% endif %}

apps.clean.sealed:
  service.dead:
    - names: [rpiomega-sealed.path, rpiomega-sealed.service]
  file.absent:
    - require:
      - service: apps.clean.sealed
    - names:
      - /etc/systemd/system/rpiomega-sealed.path
      - /etc/systemd/system/rpiomega-sealed.service
      - /var/lib/rpiomega/sealed

{#- Without claims, the daemon removes its addresses and its rules, and exits. #}
apps.clean.addresses:
  service.dead:
    - name: rpiomega-addresses.path
  file.absent:
    - require:
      - service: apps.clean.addresses
    - names:
      - /run/rpiomega/addresses
      - /etc/rpiomega/addresses.json
      - /etc/systemd/system/rpiomega-addresses.path
      - /etc/systemd/system/rpiomega-addresses.service

apps.clean.requirements:
  service.dead:
    - names: [rpiomega-requirements.path, rpiomega-requirements.service]
  file.absent:
    - require:
      - service: apps.clean.requirements
    - names:
      - /etc/systemd/system/rpiomega-requirements.path
      - /etc/systemd/system/rpiomega-requirements.service
      - /var/lib/rpiomega/requirements

apps.clean:
  service.dead:
    - names:
      - rpiomega-boot-event.timer
      - rpiomega-update-check.timer
      - rpiomega-supervisor-image.timer
      - rpiomega-checkpoint-expiry.timer
      - rpiomega-releases.path
  file.absent:
    - require:
      - service: apps.clean
    - names:
      {%- for job in ['boot-event', 'update-check', 'supervisor-image', 'checkpoint-expiry'] %}
      - /etc/systemd/system/rpiomega-{{ job }}.service
      - /etc/systemd/system/rpiomega-{{ job }}.timer
      {%- endfor %}
      - /etc/systemd/system/rpiomega-releases.service
      - /etc/systemd/system/rpiomega-releases.path
      - /var/lib/rpiomega/releases
      - /var/lib/rpiomega/events
      - /var/lib/rpiomega/image-tags
      - {{ omega.consul.programs }}/supervisor.sh
      - {{ omega.consul.programs }}/supervisor-image
      - {{ omega.apps.versions }}
