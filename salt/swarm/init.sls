{% from 'rpiomega/map.jinja' import omega, roles with context %}
{% set swarm = omega.swarm %}

include:
  - consul

# The managers elect one node, which runs `swarm init` and publishes the first worker token in Consul.
swarm.initialized:
  swarm.initialized:
    - name: {{ omega.cluster | json }}
    - timeouts: {{ swarm.timeouts | json }}
    - min_free_mb: {{ swarm.min_free_mb }}
    - default_addr_pool: {{ swarm.default_addr_pool | json }}
    - cert_expiry: {{ swarm.spec.cert_expiry | json }}
    - require:
      - consul_agent: consul.ready

# Every other node fetches the worker token from Consul and joins with it.
swarm.joined:
  swarm.joined:
    - name: {{ omega.cluster | json }}
    - timeouts: {{ swarm.timeouts | json }}
    - min_free_mb: {{ swarm.min_free_mb }}
    - require:
      - swarm: swarm.initialized

# Managers are promoted by NodeID, so the manager token is never needed.
swarm.member:
  swarm.member:
    - name: {{ omega.cluster | json }}
    - timeouts: {{ swarm.timeouts | json }}
    - min_free_mb: {{ swarm.min_free_mb }}
    - default_addr_pool: {{ swarm.default_addr_pool | json }}
    - require:
      - swarm: swarm.joined
{%- if 'manager' in roles %}

# Replaces an outdated token in Consul, before the next state waits for nodes that need it to join.
swarm.worker_token_published:
  swarm.worker_token_published:
    - name: {{ omega.cluster | json }}
    - require:
      - swarm: swarm.member
{%- endif %}

swarm.nodes_managed:
  swarm.nodes_managed:
    - name: {{ omega.cluster | json }}
    - require:
      - swarm: swarm.member
{%- if 'manager' in roles %}

# Revokes the tokens once nodes have joined, left or changed their role.
swarm.join_tokens_rotated:
  swarm.join_tokens_rotated:
    - name: {{ omega.cluster | json }}
    - require:
      - swarm: swarm.nodes_managed

swarm.cluster:
  swarm.cluster:
    - name: {{ omega.cluster | json }}
    {%- for key, value in swarm.spec.items() if value is not none %}
    - {{ key }}: {{ value | json }}
    {%- endfor %}
    - default_addr_pool: {{ swarm.default_addr_pool | json }}
    {#- Stacks require this state, and their services run only on nodes that have their labels. #}
    - require:
      - swarm: swarm.worker_token_published
      - swarm: swarm.nodes_managed
{%- endif %}
{#- Ends each maintenance at its scheduled time, and drains a node with a stolen hostname, between applies. #}
{%- if 'manager' in roles and opts.file_client != 'local' %}

swarm.maintenance:
  schedule.present:
    - name: rpiomega-maintenance
    - function: rpiomega_job.run
    - job_kwargs: {function: swarm.end_maintenance}
    - minutes: 5
    - run_on_start: False
    - splay: 30
    - maxrunning: 1
{%- elif opts.file_client != 'local' and 'rpiomega-maintenance' in
    salt['schedule.list'](return_yaml=False, offline=True) %}
{#- This node is no longer a manager. #}

swarm.maintenance:
  schedule.absent:
    - name: rpiomega-maintenance
{%- endif %}
{#- The stacks of `rpiomega deploy`. Their records contain secrets, so the state reads them from the pillar itself. #}
{% for name in pillar.get('rpiomega_secrets', {}).get('stacks', {}) if 'manager' in roles %}
swarm.stack.{{ name }}:
  swarm.stack:
    - name: {{ name | json }}
    - require:
      - swarm: swarm.cluster
{% endfor %}
