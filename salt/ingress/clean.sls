{#- Removes this node's part of the ingress. The stack belongs to the swarm, and the package haproxy is kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

ingress.clean.proxy:
  service.dead:
    - name: rpiomega-docker-proxy
    - enable: False
  file.absent:
    - names:
      - {{ omega.ingress.api_dir }}
      - {{ omega.ingress.dynamic_dir }}/middlewares.yml
      - {{ omega.ingress.dynamic_dir }}/access.yml
      - {{ omega.ingress.dynamic_dir }}/acme.yml
      - /etc/systemd/system/rpiomega-docker-proxy.service
      - {{ omega.ingress.proxy_config }}
      - {{ omega.ingress.proxy_script }}
    - require:
      - service: ingress.clean.proxy
