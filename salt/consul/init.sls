{% from 'rpiomega/map.jinja' import omega, roles with context %}

include:
  - consul.agent
  - consul.health
  {#- The timer's salt-call needs the modules that a master has synced to this node. #}
  {% if 'master' in roles and opts.file_client != 'local' %}
  - consul.snapshots
  {% endif %}

{% if 'master' in roles %}
consul.tokens:
  consul_acl.cluster_tokens:
    - name: consul
    - marker: {{ omega.consul.marker }}
    - config_dir: {{ omega.consul.config_dir }}
    - timeout: {{ omega.consul.ready_timeout }}
    - container: {{ omega.consul.container }}
    - require:
      - consul_agent: consul.agent
    - require_in:
      - consul_agent: consul.ready
{% endif %}

consul.ready:
  consul_agent.ready:
    - name: {{ omega.consul.container }}
    - timeout: {{ omega.consul.ready_timeout }}
    - require:
      - consul_agent: consul.agent

consul.server_data:
  consul_agent.server_data_absent:
    - name: {{ omega.consul.container }}
    - config_dir: {{ omega.consul.config_dir }}
    - require:
      - consul_agent: consul.ready

{#- What `rpiomega rebuild` has kept on a former manager includes every token of the cluster. #}
{% if 'manager' not in roles and 'master' not in roles and salt['file.directory_exists'](omega.consul.kept_state) %}
consul.kept_state:
  file.absent:
    - name: {{ omega.consul.kept_state }}
    - require:
      - consul_agent: consul.ready
{% endif %}
