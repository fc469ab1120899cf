{% from 'rpiomega/map.jinja' import omega with context %}
{% import 'journal/ramlog.jinja' as ramlog %}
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

{#- Armbian links the journal to the card, but its cron job sends journald back to memory every 15 minutes
    (armbian-truncate-logs) unless ramlog is disabled. #}
{% set has_ramlog = salt['file.file_exists'](journal.ramlog) %}
{% if has_ramlog %}
{{ ramlog.switch('journal.ramlog', journal.ramlog, enabled=journal.storage != 'persistent') }}
{% set is_on = salt['file.search'](journal.ramlog, '^ENABLED=.?true')
    and salt['cmd.retcode']('mountpoint --quiet /var/log.hdd', ignore_retcode=True) == 0 %}
{% if is_on and journal.storage == 'persistent' %}
{#- Once disabled, it no longer copies /var/log to the card at a shutdown. Services would lose their log folders. #}
journal.ramlog.stopped:
  cmd.run:
    - name: systemctl stop armbian-ramlog
    - require_in:
      - file: journal.ramlog
{% endif %}
{% elif journal.storage == 'persistent' %}
{% set folder = '/var/log/journal' if salt['file.directory_exists']('/var/log/journal') else '/var/log' %}
{% set log_mount = salt['cmd.run_stdout']('findmnt --noheadings --output FSTYPE,SOURCE --target ' ~ folder) %}
{% if 'tmpfs' in log_mount or 'zram' in log_mount %}
{% set problem = grains['id'] ~ ' keeps /var/log in memory, so a crash loses the journal: remove the program that does '
    ~ 'so, such as log2ram, and reboot, or set journal.storage to volatile in the site file' %}
{#- The owner has installed that program. It fails the run only if the site file contradicts it. #}
journal.on_disk:
  test.configurable_test_state:
    - changes: False
    - result: {{ not salt['pillar.get']('rpiomega:journal:storage') }}
    - comment: {{ problem | json }}
    - warnings: {{ problem | json }}
{% endif %}
{% endif %}

{#- A journald that has booted with its journal in memory, as on Raspberry Pi OS trixie, stays there until a flush. #}
journal.service:
  cmd.run:
    - name: systemctl restart systemd-journald{{ ' && journalctl --flush' if journal.storage == 'persistent' }}
    - onchanges:
      - file: journal.config
      {%- if has_ramlog %}
      - file: journal.ramlog
      {%- endif %}
