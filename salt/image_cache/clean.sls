{#- Stops the image cache. The package docker-registry and its images are kept: the owner may have used them before. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set cache = omega.image_cache %}
{% set drop_in = '/etc/systemd/system/docker-registry.service.d/rpiomega.conf' %}

image_cache.clean.service:
  service.dead:
    - name: docker-registry
    - enable: False
    - onlyif: test -e {{ drop_in }}

image_cache.clean.container:
  cmd.run:
    - name: docker rm --force --volumes {{ cache.container }}
    - onlyif: docker container inspect {{ cache.container }}

image_cache.clean.volume:
  cmd.run:
    - name: docker volume rm {{ cache.container }}
    - onlyif: docker volume inspect {{ cache.container }}

image_cache.clean.files:
  file.absent:
    - names:
      - {{ drop_in }}
      - {{ cache.config }}
    - require:
      - service: image_cache.clean.service
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: image_cache.clean.files
