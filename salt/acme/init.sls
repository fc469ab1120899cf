{#- Renews the certificate that `rpiomega certificate` has obtained. Traefik's instances cannot share ACME state
    (traefik#5426), so lego runs on the master, which also keeps the DNS provider's credentials away from Traefik. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}
{% set ingress = omega.ingress %}
{% set unit = '/etc/systemd/system/rpiomega-acme' %}

{% if ingress.address and ingress.domain and ingress.acme.provider and 'master' in roles %}
{% set managers = [] %}
{% for name, entry in omega.nodes.items() if 'manager' in entry.get('roles', []) %}
{% do managers.append(name) %}
{% endfor %}
include:
  - rpiomega.library

acme.settings:
  file.serialize:
    - name: {{ ingress.acme_settings }}
    - serializer: json
    - dataset: {{ dict(ingress.acme, domain=ingress.domain) | json }}
    - mode: '0600'
    - makedirs: True

acme.units:
  file.managed:
    - names:
      - {{ unit }}.service:
        - source: salt://acme/files/acme.service
      - {{ unit }}.timer:
        - source: salt://acme/files/acme.timer
    - template: jinja
    - context: {{ {'programs': omega.consul.programs, 'settings': ingress.acme_settings, 'managers': managers} | json }}

acme.timer:
  systemd_unit.running:
    - name: rpiomega-acme.timer
    - enable: True
    - require:
      - file: acme.units
      - file: acme.settings
      - rpiomega_library: rpiomega.library
{% elif salt['file.file_exists'](ingress.acme_settings) %}
include:
  - acme.clean
{% endif %}
