{% from 'rpiomega/map.jinja' import omega, roles with context %}
{% set options = ['--manager'] if 'manager' in roles else [] %}
{#- Only the ingress address and replicated apps can leave a manager that fails its probes. #}
{% if 'manager' in roles and (omega.ingress.address or omega.replication.size) %}
{% do options.extend(['--probe', omega.ingress.address or '']) %}
{% endif %}

include:
  - rpiomega.library

consul.health.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-consul-health.service
    - source: salt://consul/files/health.service
    - template: jinja
    - context:
        programs: {{ omega.consul.programs }}
        library: {{ omega.package.library | json }}
        config_dir: {{ omega.consul.config_dir }}
        options: {{ options | join(' ') | json }}
    - mode: '0644'
    - require:
      - rpiomega_library: rpiomega.library

consul.health:
  systemd_unit.running:
    - name: rpiomega-consul-health
    - enable: True
    - watch:
      - rpiomega_library: rpiomega.library
      - file: consul.health.unit
    - require:
      - consul_agent: consul.agent
