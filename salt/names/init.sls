{#- Publishes each routed NAME.local by mDNS, and issues its certificate. See omega.ingress.daemon. -#}
{% from 'rpiomega/map.jinja' import omega, node, roles with context %}
{% set authority = '/etc/rpiomega/local-ca' %}
{% set unit = '/etc/systemd/system/rpiomega-names.service' %}

{% if omega.ingress.address and 'manager' in roles %}
include:
  - packages.dpkg
  - keepalived
  - rpiomega.library

names.packages:
  pkg.installed:
    - pkgs: {{ omega.packages.groups.names | json }}
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True

names.avahi:
  systemd_unit.running:
    - name: avahi-daemon
    - enable: True
    - require:
      - pkg: names.packages

{% for part in ['root', 'cert', 'key'] %}
names.ca.{{ part }}:
  file.managed:
    - name: {{ authority }}/{{ part }}.pem
    - contents_pillar: rpiomega_secrets:local_ca:{{ part }}
    - show_changes: False
    - makedirs: True
    - dir_mode: '0700'
    - mode: '0600'
{% endfor %}

names.unit:
  file.managed:
    - name: {{ unit }}
    - source: salt://names/files/names.service
    - template: jinja
    - context:
        programs: {{ omega.consul.programs }}
        library: {{ omega.package.library | json }}
        address: {{ omega.ingress.address }}
        own_address: {{ node.address }}
        cluster: {{ omega.cluster | json }}
        authority: {{ authority }}
        dynamic_dir: {{ omega.ingress.dynamic_dir }}
    - mode: '0644'
    - require:
      - ingress_address: keepalived.address
      - rpiomega_library: rpiomega.library

names.service:
  systemd_unit.running:
    - name: rpiomega-names
    - enable: True
    - require:
      - systemd_unit: names.avahi
    - watch:
      - file: names.ca.cert
      - file: names.ca.key
      - rpiomega_library: rpiomega.library
      - file: names.unit
{% elif salt['file.file_exists'](authority ~ '/key.pem') %}
include:
  - names.clean
{% endif %}
