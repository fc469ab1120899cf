{#- Traefik on every manager; see docs/how-to/names.md. -#}
{% from 'rpiomega/map.jinja' import omega, roles with context %}

{% if omega.ingress.address and 'manager' in roles %}
include:
  - ingress.image
  - ingress.proxy
  - ingress.access
  - ingress.certificate
  {#- Before `swarm`, so that Traefik's network exists when the stacks that join it are deployed. #}
  - ingress.traefik
  - swarm
{% elif salt['file.file_exists'](omega.ingress.proxy_config) %}
{% set removes_stack = 'manager' in roles and omega.swarm.enabled %}
include:
  {%- if removes_stack %}
  - swarm
  {%- endif %}
  - ingress.clean
{% if removes_stack %}
{#- After the other stacks, which have left Traefik's network by now. #}
ingress.stack:
  swarm.stack_absent:
    - name: {{ omega.ingress.stack }}
    - require:
      - swarm: swarm.cluster
    - require_in:
      - service: ingress.clean.proxy
{% endif %}
{% endif %}
