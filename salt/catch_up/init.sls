{#- Lets a node that was off catch up, or learn that it was removed. See _utils/omega/board/formula/revisions.py. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles with context %}
{% set units = '/etc/systemd/system/rpiomega-' %}
{% set is_asked = 'master' in roles or 'manager' in roles %}

{% if opts.file_client != 'local' %}
include:
  - rpiomega.library
  {%- if not is_asked and salt['file.file_exists'](units ~ 'revisions.socket') %}
  - catch_up.answers_clean
  {%- endif %}

catch_up.units:
  file.managed:
    - names:
      {%- for unit in ['catch-up.service', 'catch-up.timer', 'catch-up-keys.service'] %}
      - {{ units }}{{ unit }}:
        - source: salt://catch_up/files/{{ unit }}
      {%- endfor %}
    - template: jinja
    - context: {programs: {{ omega.consul.programs }}}
    - mode: '0644'
    - require:
      - rpiomega_library: rpiomega.library

{#- As `systemctl enable` would, but without another reload of systemd. #}
catch_up.keys:
  file.symlink:
    - name: /etc/systemd/system/multi-user.target.wants/rpiomega-catch-up-keys.service
    - target: {{ units }}catch-up-keys.service
    - require:
      - file: catch_up.units

{% if is_asked %}
catch_up.answers:
  file.managed:
    - names:
      {%- for unit in ['revisions.socket', 'revisions@.service'] %}
      - {{ units }}{{ unit }}:
        - source: salt://catch_up/files/{{ unit }}
      {%- endfor %}
    - template: jinja
    - context: {{ dict(omega.catch_up, address=node.address) | json }}
    - mode: '0644'
  systemd_unit.running:
    - name: rpiomega-revisions.socket
    - enable: True
    - watch:
      - file: catch_up.answers
{% endif %}

catch_up.timer:
  systemd_unit.running:
    - name: rpiomega-catch-up.timer
    - enable: True
    - require:
      - file: catch_up.units
{% endif %}
