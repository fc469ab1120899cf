{#- Removes the compressed swap that the state has configured. A configuration of the owner's is kept. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set config = omega.swap.config %}

{% if salt['file.file_exists'](config) and 'rpiomega' in salt['file.read'](config) %}
swap.clean.service:
  service.dead:
    - name: systemd-zram-setup@zram0

{#- Debian 13's package enables zram even without a configuration file. #}
swap.clean.package:
  pkg.purged:
    - name: systemd-zram-generator
    - require:
      - service: swap.clean.service

swap.clean.config:
  file.absent:
    - name: {{ config }}
    - require:
      - pkg: swap.clean.package
{% endif %}
