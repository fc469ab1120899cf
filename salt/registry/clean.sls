{#- Stops the image cache. The package docker-registry and its images are kept: the owner may have used them before. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set registry = omega.cache.registry %}
{% set drop_in = '/etc/systemd/system/docker-registry.service.d/rpiomega.conf' %}

registry.clean.service:
  service.dead:
    - name: docker-registry
    - enable: False
    - onlyif: test -e {{ drop_in }}

registry.clean.container:
  cmd.run:
    - name: docker rm --force --volumes {{ registry.container }}
    - onlyif: docker container inspect {{ registry.container }}

registry.clean.volume:
  cmd.run:
    - name: docker volume rm {{ registry.container }}
    - onlyif: docker volume inspect {{ registry.container }}

registry.clean.files:
  file.absent:
    - names:
      - {{ drop_in }}
      - {{ registry.config }}
    - require:
      - service: registry.clean.service
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: registry.clean.files
