{#- Switches Wi-Fi power saving off. A radio that sleeps misses ARP requests and the cluster's heartbeats. -#}
{% from 'rpiomega/map.jinja' import omega, node with context %}
{% set wifi = omega.wifi %}

{% if not (node.get('remote') or node.get('cloud')) %}
{#- Also without a radio, because a USB adapter may come later. NetworkManager undoes udev's rule if the distribution
    has told it to save power, as Ubuntu does. #}
wifi.config:
  file.managed:
    - names:
      - {{ wifi.udev_rule }}:
        - contents: |
            # Written by rpiomega.
            ACTION=="add", SUBSYSTEM=="net", ENV{DEVTYPE}=="wlan", RUN+="/usr/sbin/iw dev $name set power_save off"
      - {{ wifi.network_manager }}:
        - contents: |
            # Written by rpiomega. 2 disables power saving.
            [connection]
            wifi.powersave=2
    - makedirs: True
    - mode: '0644'

{% set radios = salt['file.find'](wifi.interfaces ~ '/*/wireless', maxdepth=0) %}
{% if radios %}
include:
  - packages.dpkg

wifi.package:
  pkg.installed:
    - name: iw
    - install_recommends: False

{#- A reload keeps the connection. #}
wifi.network_manager:
  cmd.run:
    - name: if systemctl is-active --quiet NetworkManager; then systemctl reload NetworkManager; fi
    - onchanges:
      - file: wifi.config
{% endif %}

{% for radio in radios %}
{% set interface = radio.split('/')[-2] %}
wifi.power_save.{{ interface }}:
  cmd.run:
    - name: >-
        if iw dev {{ interface }} get power_save | grep -qw on;
        then iw dev {{ interface }} set power_save off && echo changed=yes; fi
    - stateful: True
    - require:
      - pkg: wifi.package
{% endfor %}
{% endif %}
