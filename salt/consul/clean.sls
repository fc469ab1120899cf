{#- Reverts the consul state gracefully. The node must have left the swarm: docs/reset.md. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
consul.left:
  consul_agent.absent:
    - name: {{ omega.consul.container }}
    - marker: {{ omega.consul.marker }}

consul.clean:
  concern.absent:
    - name: consul
    {#- The owner's data is deleted only if the command line sets `delete_data` in the pillar. #}
    - delete_data: {{ (pillar.get('delete_data') is sameas true) | json }}
    - require:
      - consul_agent: consul.left
