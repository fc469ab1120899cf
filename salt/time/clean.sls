{#- Removes the site's time servers, and the wait for them at boot. The NTP client is kept. -#}
{% for client, servers, wait_unit in [
    ('systemd-timesyncd', '/etc/systemd/timesyncd.conf.d/zz-rpiomega.conf', 'systemd-time-wait-sync'),
    ('chrony', '/etc/chrony/sources.d/rpiomega.sources', 'chrony-wait')] %}
{% set drop_in = '/etc/systemd/system/' ~ wait_unit ~ '.service.d/rpiomega.conf' %}
time.clean.{{ client }}:
  file.absent:
    - name: {{ servers }}
  cmd.run:
    - name: systemctl try-restart {{ client }}
    - onchanges:
      - file: time.clean.{{ client }}

{#- Disabled first: without the drop-in the unit has no timeout, and would block the boot. #}
time.clean.{{ wait_unit }}:
  service.disabled:
    - name: {{ wait_unit }}
    - onlyif: test -e {{ drop_in }}
  file.absent:
    - name: {{ drop_in }}
    - require:
      - service: time.clean.{{ wait_unit }}
{% endfor %}
