{% from 'rpiomega/map.jinja' import omega, roles with context %}
{#- Only the ingress address and replicated apps can leave a manager that fails its probes. #}
{% set is_probed = 'manager' in roles and (omega.ingress.address or omega.replication.size) %}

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
        options: {{ ('--probe ' ~ (omega.ingress.address or '') if is_probed else '') | json }}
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
