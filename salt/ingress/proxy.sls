{#- What Traefik mounts on this node: read-only access to the Docker API, and the directory of its file provider. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set ingress = omega.ingress %}

include:
  - docker
  - packages.dpkg

ingress.directories:
  file.directory:
    - names:
      - {{ ingress.api_dir }}
      - {{ ingress.dynamic_dir }}
    - mode: '0700'
    - makedirs: True

{#- Traefik retries only requests that it has not sent, such as those to a task whose node has lost power. #}
ingress.middlewares:
  file.serialize:
    - name: {{ ingress.dynamic_dir }}/middlewares.yml
    - serializer: yaml
    - dataset:
        http:
          middlewares:
            rpiomega-retry:
              retry: {attempts: 4, initialInterval: 100ms}
    - require:
      - file: ingress.directories

ingress.proxy.package:
  pkg.installed:
    - name: haproxy
    - install_recommends: False
    - cache_valid_time: 900

{#- The package starts an idle instance. An instance that the owner installed earlier is left alone. #}
ingress.proxy.default_instance:
  service.dead:
    - name: haproxy
    - enable: False
    - onchanges:
      - pkg: ingress.proxy.package

ingress.proxy.config:
  file.managed:
    - name: {{ ingress.proxy_config }}
    - source: salt://ingress/files/docker-proxy.cfg
    - template: jinja
    - context: {socket: {{ ingress.api_dir }}/docker.sock}
    - makedirs: True

ingress.proxy.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-docker-proxy.service
    - source: salt://ingress/files/docker-proxy.service
    - template: jinja
    - context: {config: {{ ingress.proxy_config }}, directory: {{ ingress.api_dir }}}

ingress.proxy:
  service.running:
    - name: rpiomega-docker-proxy
    - enable: True
    - require:
      - service: docker.service
      - pkg: ingress.proxy.package
      - file: ingress.directories
    - watch:
      - file: ingress.proxy.config
      - file: ingress.proxy.unit
