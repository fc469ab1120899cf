{#- Installs the certificate for ingress.domain on a manager. The master also applies this SLS after each renewal. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set path = omega.ingress.dynamic_dir ~ '/acme.yml' %}
{% set pem = pillar.get('rpiomega_secrets', {}).get('acme') %}

{% if pem %}
{#- Traefik watches only its configuration files, so the certificate and its key are inline. #}
ingress.certificate:
  file.managed:
    - name: {{ path }}
    - contents: {{ dict(tls={'certificates': [{'certFile': pem, 'keyFile': pem}]}) | json | json }}
    - mode: '0600'
    - dir_mode: '0700'
    - makedirs: True
    - show_changes: False
{% elif not omega.ingress.domain %}
ingress.certificate:
  file.absent:
    - name: {{ path }}
{% endif %}
