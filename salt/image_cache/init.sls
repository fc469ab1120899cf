{#- A pull-through cache on the master, which rpiomega/map.jinja adds to Docker's mirrors. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set cache = omega.image_cache %}
{% if omega.cache.images %}
{%   set method = 'container' if omega.cache.image else 'package' %}
{% else %}
{%   set method = 'none' %}
{% endif %}
{% set drop_in = '/etc/systemd/system/docker-registry.service.d/rpiomega.conf' %}
{% set has_config = salt['file.file_exists'](cache.config) %}

include:
  - docker
  - packages.dpkg

{#- The container and the package use the same port, so first remove the one that is not selected. -#}
{% if method != 'package' and salt['file.file_exists'](drop_in) %}
image_cache.service.stopped:
  service.dead:
    - name: docker-registry
    - enable: False

image_cache.service.removed:
  file.absent:
    - name: {{ drop_in }}
    - require:
      - service: image_cache.service.stopped
{% endif %}

{% if method != 'container' and has_config %}
image_cache.container.removed:
  container.absent:
    - name: {{ cache.container }}
    - require:
      - systemd_unit: docker.service
{% endif %}

{% if method == 'none' and has_config %}
image_cache.config:
  file.absent:
    - name: {{ cache.config }}
    - require:
      - container: image_cache.container.removed
{% elif method != 'none' %}
image_cache.config:
  file.serialize:
    - name: {{ cache.config }}
    - serializer: yaml
    - makedirs: True
    - dataset:
        version: '0.1'
        storage:
          filesystem: {rootdirectory: {{ cache.folder }}}
          delete: {enabled: true}
        http: {addr: ':{{ cache.port }}'}
        proxy: {remoteurl: '{{ omega.cache.upstream }}'}
{% endif %}

{% if method == 'container' %}
image_cache.image:
  container.image_present:
    - name: {{ omega.cache.image | json }}
    - require:
      - systemd_unit: docker.service

image_cache.container:
  container.running:
    - name: {{ cache.container }}
    - image: {{ omega.cache.image | json }}
    - command: [{{ cache.config }}]
    - network_mode: host
    - volumes:
      - {{ cache.config }}:{{ cache.config }}:ro
      - {{ cache.container }}:{{ cache.folder }}
      {% if omega.sources.ca_bundle %}
      - /etc/ssl/certs/ca-certificates.crt:/etc/ssl/certs/ca-certificates.crt:ro
      {% endif %}
    - config: [{{ cache.config }}]
    - require:
      - container: image_cache.image
      - file: image_cache.config
{% endif %}

{% if method == 'package' %}
image_cache.unit:
  file.managed:
    - name: {{ drop_in }}
    - source: salt://image_cache/files/service.conf
    - template: jinja
    - context: {config: {{ cache.config }}}
    - makedirs: True

image_cache.package:
  pkg.installed:
    - name: docker-registry
    - install_recommends: False
    - require:
      - file: image_cache.config
      - file: image_cache.unit

image_cache.service:
  systemd_unit.running:
    - name: docker-registry
    - enable: True
    - require:
      - pkg: image_cache.package
    - watch:
      - file: image_cache.config
      - file: image_cache.unit

image_cache.unit.in_force:
  dropin.in_force:
    - name: {{ drop_in }}
    - require:
      - systemd_unit: image_cache.service
{% endif %}
