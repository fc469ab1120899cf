{#- Keeps routes private by default; see docs/how-to/names.md.

    Ports 80 and 443 have only the TCP routers below. They pass each connection, still encrypted, to an entry point on
    Traefik's loopback interface: a private client's to `web` or `websecure`, any other to `public-http` or `public`.
    So a router answers the Internet only if it names a public entry point, and without this file nothing answers.
    A middleware could not do that: an entry point's has no exceptions, and does not apply to TCP routers. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% from 'ingress/clients.jinja' import private_networks with context %}

include:
  - ingress.proxy
  {%- if omega.firewall.enabled %}
  - firewall
  {%- endif %}

ingress.access:
  file.serialize:
    - name: {{ omega.ingress.dynamic_dir }}/access.yml
    - serializer: yaml
    - dataset:
        tcp:
          routers:
            {%- for port, private, public in [(80, 'web', 'public-http'), (443, 'websecure', 'public')] %}
            rpiomega-{{ private }}:
              entryPoints: [rpiomega-{{ port }}]
              rule: ClientIP(`{{ private_networks | join('`) || ClientIP(`') }}`)
              priority: 2
              service: rpiomega-{{ private }}
            rpiomega-{{ public }}:
              entryPoints: [rpiomega-{{ port }}]
              rule: HostSNI(`*`)
              priority: 1
              service: rpiomega-{{ public }}
            {%- endfor %}
          services:
            {%- for name, port in omega.ingress.entry_points.items() %}
            rpiomega-{{ name }}:
              loadBalancer:
                servers: [address: '127.0.0.1:{{ port }}']
                serversTransport: rpiomega-client-address
            {%- endfor %}
          serversTransports:
            rpiomega-client-address:
              proxyProtocol: {version: 2}
        http:
          routers:
            rpiomega-forbidden:
              entryPoints: [public]
              rule: PathPrefix(`/`)
              priority: -2
              middlewares: [rpiomega-forbidden]
              service: noop@internal
          middlewares:
            {#- Answers 403: no client has the broadcast address. #}
            rpiomega-forbidden:
              ipAllowList: {sourceRange: [255.255.255.255]}
    - require:
      - file: ingress.directories
      {%- if omega.firewall.enabled %}
      - cmd: firewall.table
      {%- endif %}
