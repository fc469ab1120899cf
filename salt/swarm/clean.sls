{#- Leaves the swarm gracefully. The last manager is refused, because the swarm would end. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{#- A swarm on a node without our Consul agent is the owner's. -#}
{% set has_agent = salt['file.file_exists'](omega.consul.config_dir ~ '/consul.json') and salt['cmd.which']('docker') %}

{% if has_agent and salt['cmd.run_stdout']("docker info --format '{{ .Swarm.LocalNodeState }}'") != 'inactive' %}
swarm.clean.membership:
  swarm.absent:
    - name: {{ omega.cluster | json }}
    - failhard: True
{% endif %}

{% if opts.file_client != 'local' %}
swarm.clean.schedule:
  schedule.absent:
    - name: rpiomega-maintenance
{% endif %}
