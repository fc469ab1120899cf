{#- The program that the apps' supervisors and the ingress's Docker proxy run. -#}
include:
  - packages.dpkg

apps.haproxy:
  pkg.installed:
    - pkgs: [haproxy]
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True

{#- The package starts an idle instance. An instance that the owner installed earlier is left alone.
    `service.dead` would make systemd reload three times, twice for the SysV script (systemd, docs/ENVIRONMENT.md). #}
{% if not salt['file.file_exists']('/usr/sbin/haproxy') %}
apps.haproxy.default_instance:
  cmd.run:
    - name: SYSTEMCTL_SKIP_SYSV=1 systemctl disable --now haproxy.service
    - require:
      - pkg: apps.haproxy
{% endif %}
