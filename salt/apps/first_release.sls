{#- Only on a node that the first release has set up. See _utils/omega/apps/run/first_release.py. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set host_data = pillar.get('rpiomega_secrets', {}).get('former_host_data', {}) %}

include:
  - docker
  - rpiomega.library

{% if salt['file.directory_exists']('/var/lib/rpiomega/needs') %}
apps.first_release.units:
  service.dead:
    - names: [rpiomega-needs.path, rpiomega-needs.service]
    - require_in:
      - file: apps.target
  file.absent:
    - names:
      - /etc/systemd/system/rpiomega-needs.path
      - /etc/systemd/system/rpiomega-needs.service
    - require:
      - service: apps.first_release.units

apps.first_release:
  cmd.run:
    - name: /usr/bin/python3 -I {{ omega.consul.programs }}/omega/run.py omega.apps.run.first_release
    - stdin: {{ host_data | json | json }}
    - require:
      - systemd_unit: docker.service
      - rpiomega_library: rpiomega.library
      - file: apps.first_release.units
{% endif %}
