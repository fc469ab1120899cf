{% from 'rpiomega/map.jinja' import omega with context %}
{% set journal = omega.journal %}
{#- Drop-ins are read in name order and the last wins; those of other packages start with digits. -#}
{% set config = '/etc/systemd/journald.conf.d/zz-rpiomega.conf' %}

{% if journal.storage != 'keep' or journal.max_use %}
journal.config:
  file.managed:
    - name: {{ config }}
    - makedirs: True
    - contents: |
        # Written by rpiomega from `journal` of the site file.
        [Journal]
        {%- if journal.storage != 'keep' %}
        Storage={{ journal.storage }}
        {%- endif %}
        {%- if journal.max_use %}
        SystemMaxUse={{ journal.max_use }}
        RuntimeMaxUse={{ journal.max_use }}
        {%- endif %}

journal.in_force:
  dropin.in_force:
    - name: {{ config }}
    - require:
      - file: journal.config
{% else %}
journal.config:
  file.absent:
    - name: {{ config }}
{% endif %}

{% set findmnt = 'findmnt --noheadings --output FSTYPE,SOURCE --target /var/log' %}
{% set log_mount = salt['cmd.run_stdout'](findmnt) if journal.storage == 'persistent' else '' %}
{% if 'tmpfs' in log_mount or 'zram' in log_mount %}
{#- Armbian links the journal to the card, but its cron job sends journald back to memory every 15 minutes
    (armbian-truncate-logs). #}
journal.on_disk:
  test.fail_without_changes:
    - comment: >-
        {{ grains['id'] }} keeps /var/log in memory, so a power cut loses the journal: switch that off (on Armbian,
        ENABLED=false in /etc/default/armbian-ramlog) and reboot, or remove journal.storage from the site file
{% endif %}

journal.service:
  module.run:
    - service.restart:
      - name: systemd-journald
    - onchanges:
      - file: journal.config
