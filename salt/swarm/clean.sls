{#- Reverts the state swarm. The last manager does not leave, because that would delete the swarm. See docs/reset.md. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
swarm.left:
  swarm.absent:
    - name: {{ omega.cluster | json }}

{% if opts.file_client != 'local' %}
swarm.maintenance:
  schedule.absent:
    - name: rpiomega-maintenance
{% endif %}

swarm.clean:
  concern.absent:
    - name: swarm
    - require:
      - swarm: swarm.left
