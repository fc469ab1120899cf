{#- Obtains and renews the certificate for ingress.domain. Traefik's instances cannot share ACME state (traefik#5426),
    so lego runs on the master, which also keeps the DNS provider's credentials away from Traefik. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}
{% set ingress = omega.ingress %}
{% set unit = '/etc/systemd/system/rpiomega-acme' %}

{% if ingress.address and ingress.domain and 'master' in roles %}
{% set credentials = ingress.secrets ~ '/acme/' ~ ingress.acme.credentials %}
{% set certificate = ingress.secrets ~ '/certificates/' ~ ingress.domain ~ '.pem' %}
{% set managers = [] %}
{% for name, entry in omega.nodes.items() if 'manager' in entry.get('roles', []) %}
{% do managers.append(name) %}
{% endfor %}
include:
  - packages.dpkg

acme.package:
  pkg.installed:
    - name: lego
    - install_recommends: False
    - cache_valid_time: 900

{% set is_private = salt['file.file_exists'](credentials) and salt['file.get_mode'](credentials).endswith('00') %}
acme.credentials:
  test.configurable_test_state:
    - name: ingress.acme.credentials
    - changes: False
    - result: {{ is_private }}
    {%- if not is_private %}
    - comment: >-
        {{ credentials }} on {{ grains['id'] }} is missing, or accessible to other users;
        create it with mode 0600 (`rpiomega help ingress`)
    {%- endif %}

acme.script:
  file.managed:
    - name: {{ ingress.acme_script }}
    - source: salt://acme/files/acme.sh
    - template: jinja
    - context: {{ {'ingress': ingress, 'certificate': certificate} | json }}
    - mode: '0755'
    - makedirs: True

acme.units:
  file.managed:
    - names:
      - {{ unit }}.service:
        - source: salt://acme/files/acme.service
      - {{ unit }}.timer:
        - source: salt://acme/files/acme.timer
    - template: jinja
    - context: {{ {'script': ingress.acme_script, 'credentials': credentials, 'managers': managers} | json }}
  cmd.run:
    - name: systemctl daemon-reload
    - onchanges:
      - file: acme.units

acme.timer:
  service.running:
    - name: rpiomega-acme.timer
    - enable: True
    - require:
      - cmd: acme.units

{#- lego's output stays in the journal: some providers' errors quote a URL with the token. #}
acme.certificate:
  cmd.run:
    - name: systemctl start rpiomega-acme.service 2>/dev/null || { echo "$HINT" >&2; exit 1; }
    - env:
        HINT: >-
          ingress.acme: no certificate for *.{{ ingress.domain }}; on {{ grains['id'] }}, see
          'sudo journalctl -u rpiomega-acme', check {{ credentials }}, then apply again
    {%- if salt['cmd.retcode'](['test', certificate, '-nt', ingress.acme_script], ignore_retcode=True) == 0 %}
    - onchanges:
      - file: acme.script
    {%- endif %}
    - require:
      - pkg: acme.package
      - test: acme.credentials
      - file: acme.script
      - cmd: acme.units
{% elif salt['file.file_exists'](ingress.acme_script) %}
include:
  - acme.clean
{% endif %}
