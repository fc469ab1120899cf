{#- Removes the engine, but only if the state has installed it and no container is left. The data root is kept. So is
    daemon.json, which may have the owner's settings, with /var/lib/rpiomega/docker.json, which lists ours. -#}
{% from 'rpiomega/map.jinja' import docker with context %}
{% set packages = docker.packages.vendor + docker.packages.distribution + ['docker-cli'] %}
{% set has_containers = 'docker ps --all --quiet | grep -q .' %}
{% set installed_record = '/var/lib/rpiomega/docker-held.json' %}

{% if opts.file_client != 'local' %}
docker.clean.schedule:
  schedule.absent:
    - name: rpiomega-images
{% endif %}

docker.clean.images:
  file.absent:
    - name: /etc/rpiomega/keep-images

docker.clean.drop_ins:
  file.absent:
    - names:
      - /etc/systemd/system/docker.service.d/rpiomega-clock.conf
      - /etc/systemd/system/docker.service.d/rpiomega-disks.conf
      - /etc/systemd/system/docker.service.d/rpiomega-log.conf
      - /etc/systemd/system/docker.service.d/rpiomega-priority.conf
      - /etc/systemd/system/docker.service.d/rpiomega-stop.conf
      - /etc/systemd/system/docker.service.d/rpiomega-vxlan.conf

{% if salt['file.file_exists'](installed_record) %}
docker.clean.holds:
  pkg.unheld:
    - pkgs: {{ packages | json }}

docker.clean.service:
  service.dead:
    - names: [docker.socket, docker.service]
    - unless: {{ has_containers }}

{#- Not purged: that would delete containerd's config.toml, and with docker.io the data root. #}
docker.clean.packages:
  pkg.removed:
    - pkgs: {{ packages | json }}
    - unless: {{ has_containers }}
    - require:
      - pkg: docker.clean.holds
      - service: docker.clean.service

docker.clean.files:
  file.absent:
    - names:
      {#- docker.io leaves this script behind. A later `apt purge` would run it, and delete all volumes. #}
      - /var/lib/docker/nuke-graph-directory.sh
      - /etc/apt/sources.list.d/docker.sources
      - /etc/systemd/system/docker.service.d/rpiomega-data-root.conf
      - /etc/systemd/system/containerd.service.d/rpiomega-data-root.conf
      - {{ installed_record }}
    - unless: {{ has_containers }}
    - require:
      - pkg: docker.clean.packages

docker.clean.key:
  file.absent:
    - name: /etc/apt/keyrings/docker.asc
    - unless: grep -rqs keyrings/docker.asc /etc/apt/sources.list /etc/apt/sources.list.d
{% endif %}

docker.clean.reload:
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: docker.clean.*
