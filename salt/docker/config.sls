{% from 'rpiomega/map.jinja' import docker, omega with context %}

docker.config:
  docker_engine.configured:
    - name: /etc/docker/daemon.json
    - settings: {{ docker.daemon | json }}
    - mirrors: {{ docker.mirrors | json }}
    - insecure_registries: {{ docker.insecure_registries | json }}
    - data_root: '{{ docker.data_root }}'
    - defaults:
        log-driver: {{ docker.log_defaults['log-driver'] }}
        log-opts: {{ docker.log_defaults['log-opts'] | json }}
        {#- Docker's own pools have room for 31 networks, and reach into 192.168.0.0/16. #}
        default-address-pools:
          {%- for base in docker.bridge_pools %}
          - {base: {{ base }}, size: 24}
          {%- endfor %}
    - swarm: {{ omega.swarm.enabled }}
    - require:
      - docker_engine: docker.install

docker.group:
  group.present:
    - name: docker
    - addusers: {{ [omega.users.admin] | json }}
    - require:
      - docker_engine: docker.install
