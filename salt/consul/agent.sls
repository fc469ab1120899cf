{#- Starts the agent, without waiting for a cluster. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - docker

consul.image:
  container.image_present:
    - name: {{ omega.consul.image | json }}
    {% if omega.consul.archive and omega.consul.archive is mapping %}
    - archive:
        {% for architecture, path in omega.consul.archive.items() if path %}
        {{ architecture }}: {{ ('salt://' ~ (path.split('/') | last)) | json }}
        {% endfor %}
    {% elif omega.consul.archive %}
    - archive: {{ ('salt://' ~ (omega.consul.archive.split('/') | last)) | json }}
    {% endif %}
    - require:
      - systemd_unit: docker.service

consul.version:
  consul_agent.upgradable:
    - name: {{ omega.consul.container }}
    - image: {{ omega.consul.image | json }}
    - allow: {{ omega.consul.allow_unsupported_upgrade }}
    - require:
      - container: consul.image

consul.config:
  consul_agent.configured:
    - name: {{ omega.consul.config_dir }}
    - image: {{ omega.consul.image | json }}
    - marker: {{ omega.consul.marker }}
    - raft_multiplier: {{ omega.consul.raft_multiplier }}
    - require:
      - consul_agent: consul.version

consul.agent:
  consul_agent.running:
    - name: {{ omega.consul.container }}
    - image: {{ omega.consul.image | json }}
    - config_dir: {{ omega.consul.config_dir }}
    - volume: {{ omega.consul.volume }}
    - timeout: {{ omega.consul.ready_timeout }}
    - require:
      - container: consul.image
      - consul_agent: consul.config
