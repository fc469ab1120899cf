{#- The driver's own setting returns with the next boot. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

wifi.clean.config:
  file.absent:
    - names:
      - {{ omega.wifi.udev_rule }}
      - {{ omega.wifi.network_manager }}
