{#- systemd feeds the hardware watchdog, which restarts the board if the kernel or systemd hangs. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set watchdog = omega.watchdog %}

{#- A container sees the device of its host. Only one program can open it, so the owner's watchdog daemon keeps it. #}
{% if omega.system.watchdog
    and salt['file.directory_exists'](watchdog.device)
    and not salt['file.file_exists'](watchdog.container_mark)
    and not salt['file.file_exists']('/usr/sbin/watchdog') %}
{#- A driver refuses more than its limit; 0 means none. If it is not known, assume that of a Raspberry Pi. #}
{% set limit_file = watchdog.device ~ '/max_timeout' %}
{% set limit = salt['file.read'](limit_file) | int if salt['file.file_exists'](limit_file) else 15 %}
watchdog.config:
  file.managed:
    - name: {{ watchdog.config }}
    - makedirs: True
    - contents: |
        # Written by rpiomega from `system.watchdog` of the site file.
        [Manager]
        RuntimeWatchdogSec={{ limit if 0 < limit < watchdog.timeout else watchdog.timeout }}

watchdog.armed:
  module.run:
    - service.systemctl_reload: []
    - onchanges:
      - file: watchdog.config
{% elif salt['file.file_exists'](watchdog.config) %}
include:
  - watchdog.clean
{% endif %}
