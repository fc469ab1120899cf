{#- What Traefik mounts on this node: read-only access to the Docker API, and the directory of its file provider. -#}
{% from 'rpiomega/map.jinja' import omega, node with context %}
{% set ingress = omega.ingress %}
{% set domains = ['local'] + [ingress.domain] | select | list %}

include:
  - docker
  - apps.haproxy

ingress.directories:
  file.directory:
    - names:
      - {{ ingress.api_dir }}
      - {{ ingress.dynamic_dir }}
    - mode: '0700'
    - makedirs: True

{#- Traefik retries only requests that it has not sent, such as those to a task whose node has lost power. The header
    tells an app's own 404 from that of a missing route. An app that speaks only HTTPS has a self-signed certificate.
    salt/dashboard serves the page of an app that is down, and salt/names routes the names of apps without a task to the
    service without servers, for which Traefik answers 503. #}
ingress.middlewares:
  file.serialize:
    - name: {{ ingress.dynamic_dir }}/middlewares.yml
    - serializer: yaml
    - dataset:
        http:
          middlewares:
            rpiomega-retry:
              retry: {attempts: 4, initialInterval: 100ms}
            rpiomega-routed:
              headers:
                customResponseHeaders: {X-Rpiomega-Routed: "1"}
            rpiomega-gateway-error:
              errors:
                status: ['502', '504']
                statusRewrites: {'502-504': 503}
                service: rpiomega-dashboard@file
                query: /unavailable
            rpiomega-unavailable:
              errors: {status: ['503'], service: rpiomega-dashboard@file, query: /unavailable}
          routers:
            rpiomega-ping:
              rule: Path(`/ping`) && HostRegexp(`^[0-9.]+$`)
              {#- Without the firewall, the node's own requests can count as public: see clients.jinja. #}
              entryPoints: {{ ['web'] if omega.firewall.enabled else ['web', 'public-http'] }}
              priority: 1000003
              service: ping@internal
            rpiomega-dashboard:
              rule: Host(`{{ omega.cluster }}.{{ domains | join('`) || Host(`' ~ omega.cluster ~ '.') }}`)
              service: rpiomega-dashboard
          services:
            rpiomega-dashboard:
              loadBalancer:
                servers: [url: 'http://{{ node.address }}:{{ omega.dashboard.port }}']
            rpiomega-nobody:
              loadBalancer: {passHostHeader: true}
          serversTransports:
            rpiomega-self-signed:
              insecureSkipVerify: true
              forwardingTimeouts: {dialTimeout: 2s, idleConnTimeout: 2s}  # as in files/compose.jinja
    - require:
      - file: ingress.directories

ingress.proxy.script:
  file.managed:
    - name: {{ ingress.proxy_script }}
    - source: salt://ingress/files/await-change.lua
    - makedirs: True

ingress.proxy.config:
  file.managed:
    - name: {{ ingress.proxy_config }}
    - source: salt://ingress/files/docker-proxy.cfg
    - template: jinja
    - context: {socket: {{ ingress.api_dir }}/docker.sock, script: {{ ingress.proxy_script }}}
    - makedirs: True

ingress.proxy.unit:
  file.managed:
    - name: /etc/systemd/system/rpiomega-docker-proxy.service
    - source: salt://ingress/files/docker-proxy.service
    - template: jinja
    - context: {config: {{ ingress.proxy_config }}, directory: {{ ingress.api_dir }}}

ingress.proxy:
  systemd_unit.running:
    - name: rpiomega-docker-proxy
    - enable: True
    - require:
      - systemd_unit: docker.service
      - pkg: apps.haproxy
      - file: ingress.directories
    - watch:
      - file: ingress.proxy.script
      - file: ingress.proxy.config
      - file: ingress.proxy.unit
