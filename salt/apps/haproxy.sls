{#- The program that the apps' supervisors and the ingress's Docker proxy run. -#}
include:
  - packages.dpkg

apps.haproxy:
  pkg.installed:
    - name: haproxy
    - install_recommends: False
    - cache_valid_time: 900

{#- The package starts an idle instance. An instance that the owner installed earlier is left alone. #}
apps.haproxy.default_instance:
  service.dead:
    - name: haproxy
    - enable: False
    - onchanges:
      - pkg: apps.haproxy
