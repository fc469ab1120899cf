{#- For systems without their own swap tool. On the others the bootstrap applies `system.swap`. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set config = omega.swap.config %}
{% set head = '# Written by rpiomega from `system.swap` of the site file.' %}
{% set has_swap_tool = salt['file.file_exists']('/etc/rpi/swap.conf')
    or salt['file.file_exists']('/etc/default/armbian-zram-config') %}

{% if omega.system.swap == 'zram' and not has_swap_tool %}
include:
  - packages.dpkg

swap.package:
  pkg.installed:
    - name: systemd-zram-generator
    - install_recommends: False

swap.config:
  file.managed:
    - name: {{ config }}
    - contents: |
        {{ head }}
        [zram0]
        zram-size = {{ omega.swap.size }}
        compression-algorithm = zstd
        swap-priority = 100
    - require:
      - pkg: swap.package

swap.in_force:
  dropin.in_force:
    - name: {{ config }}
    - require:
      - file: swap.config

{% if grains.get('virtual') != 'container' %}{# swap belongs to the host of a container #}
{# The unit is generated on daemon-reload, which Debian 12's package does not trigger. #}
swap.units:
  cmd.run:
    - name: systemctl daemon-reload
    - onchanges:
      - pkg: swap.package
      - file: swap.config

swap.service:
  systemd_unit.running:
    - name: systemd-zram-setup@zram0
    - require:
      - cmd: swap.units
    - watch:
      - file: swap.config
{% endif %}
{% elif salt['file.file_exists'](config) and head in salt['file.read'](config) %}
{# Stopping the unit moves swapped pages back to memory. A file that rpiomega did not write is kept. #}
{% if grains.get('virtual') != 'container' %}
swap.service:
  service.dead:
    - name: systemd-zram-setup@zram0
    - require_in:
      - file: swap.config
{% endif %}

swap.config:
{% if salt['file.file_exists']('/usr/lib/systemd/zram-generator.conf') %}
{# Debian 13's package enables zram by default; an empty file overrides that. #}
  file.managed:
    - name: {{ config }}
    - contents: '# Empty, for rpiomega: without this file the package makes compressed swap.'
{% else %}
  file.absent:
    - name: {{ config }}
{% endif %}

{# The unit is generated on daemon-reload. #}
swap.units:
  cmd.run:
    - name: systemctl daemon-reload
    - onchanges:
      - file: swap.config
{% endif %}
