{#- The program that the apps' supervisors and the ingress's Docker proxy run. -#}
include:
  - packages.dpkg

apps.haproxy:
  pkg.installed:
    - pkgs: [haproxy]
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True

{#- The package starts an idle instance. An instance that the owner installed earlier is left alone. #}
{% if not salt['file.file_exists']('/usr/sbin/haproxy') %}
apps.haproxy.default_instance:
  service.dead:
    - name: haproxy
    - enable: False
    - require:
      - pkg: apps.haproxy
{% endif %}
