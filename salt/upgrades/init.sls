{#- Nodes upgrade one at a time: each gets its own time of day, from its position in the site file. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set upgrades = omega.upgrades %}
{% set names = omega.get('nodes', {}).keys() | list %}
{% set position = names.index(grains['id']) if grains['id'] in names else 0 %}
{% set begins = upgrades.start[:2] | int * 60 + upgrades.start[3:] | int + position * upgrades.gap %}
{% macro time_of_day(minute) %}{{ '%02d:%02d' | format(minute // 60 % 24, minute % 60) }}{% endmacro %}
{#- Whether unattended-upgrades was installed before rpiomega. The config file records this once it sets
    APT::Periodic, as files/preinstalled.conf does. -#}
{% set known = salt['file.read'](upgrades.config) if salt['file.file_exists'](upgrades.config) else '' %}
{% set decided = 'APT::Periodic' in known %}
{% set present = 'was there before' in known if decided else salt['file.file_exists']('/usr/bin/unattended-upgrade') %}
{% if upgrades.security %}
{%   set periodic = '1' %}
{% elif decided and not present %}
{%   set periodic = '0' %}
{% else %}
{%   set periodic = '' %}
{% endif %}
{% set origins = upgrades.origins + upgrades.board_origins + (upgrades.reboot_origins if upgrades.reboot else []) %}

include:
  - packages.dpkg

{#- A new time of day can make the timer overdue, and systemd would start the upgrade during this apply. Stop the timer
    and touch its stamp, so that it counts as just triggered (systemd.timer(5), `Persistent=`). #}
{% set updates = 'apt-daily-upgrade.timer' %}
{% set stop = 'systemctl stop ' ~ updates ~ '; mkdir -p /var/lib/systemd/timers; touch /var/lib/systemd/timers/stamp-' ~ updates %}
{% set conffiles = '/usr/local/lib/rpiomega/unattended-apt.conf' %}
{% set unit = '/etc/systemd/system/apt-daily-upgrade.service.d/rpiomega.conf' %}
{% set lists_unit = '/etc/systemd/system/apt-daily.service.d/rpiomega.conf' %}
{#- apt's daily jobs exit with 0 after a failure, but renew their stamp only after a success. A stamp that is older than
    `days` calendar days leaves a marker for omega.board.security_updates, with the time of the first failure. #}
{% set stamps = '/var/lib/apt/periodic' %}
{% macro mark_failure(stamp, days) -%}
/bin/sh -c 'cd {{ stamps }}; if find {{ stamp }} -daystart -mtime -{{ days }} | grep -q .; {# -#}
then rm -f {{ stamp }}.rpiomega-failed; else : >> {{ stamp }}.rpiomega-failed; fi'
{%- endmacro %}
{% set reboot = {'at': time_of_day(begins + upgrades.gap // 2), 'probe': '/usr/local/lib/rpiomega/can-reboot'} %}

{#- Written before the package is installed, because its first run must already skip the held packages. -#}
upgrades.config:
  file.managed:
    - name: {{ upgrades.config }}
    - source: salt://upgrades/files/apt.conf
    - template: jinja
    - context: {{ {'periodic': periodic, 'present': present, 'origins': origins,
                   'held': upgrades.held + upgrades.hold} | json }}

upgrades.config.in_force:
  dropin.in_force:
    - name: {{ upgrades.config }}
    - require:
      - file: upgrades.config

{% if upgrades.security %}
upgrades.package:
  pkg.installed:
    - name: {{ omega.packages.groups.upgrades | first }}
    - install_recommends: False
    - cache_valid_time: 900
    - require:
      - file: upgrades.config

upgrades.origins:
  apt_repository.origin_available:
    - name: security updates
    - patterns: {{ upgrades.origins | json }}

upgrades.time:
  file.managed:
    - name: /etc/systemd/system/apt-daily-upgrade.timer.d/rpiomega.conf
    - makedirs: True
    - contents: |
        # Written by rpiomega from `upgrades` of the site file.
        [Timer]
        OnCalendar=
        OnCalendar=*-*-* {{ time_of_day(begins) }}
        RandomizedDelaySec=0

upgrades.overdue:
  cmd.run:
    - name: {{ stop }}
    - onchanges:
      - file: upgrades.time

{#- Without these options unattended-upgrades skips any package whose conffile was edited, even a security fix. They
    apply to this unit only: interactive apt still prompts. #}
upgrades.conffiles:
  file.managed:
    - name: {{ conffiles }}
    - makedirs: True
    - contents: |
        // Written by rpiomega: apt-daily-upgrade.service keeps configuration files that the owner has edited.
        Dpkg::Options { "--force-confdef"; "--force-confold"; };
        // For apt-daily.service, an archive that cannot be reached is an error.
        APT::Update::Error-Mode "any";

{#- needrestart, which Ubuntu has, would restart containerd and the apps' units after the update of a library. #}
upgrades.conffiles.unit:
  file.managed:
    - name: {{ unit }}
    - makedirs: True
    - contents: |
        # Written by rpiomega from `upgrades` of the site file.
        [Service]
        Environment=APT_CONFIG={{ conffiles }}
        Environment=NEEDRESTART_SUSPEND=1
        ExecStopPost={{ mark_failure('upgrade-stamp', 1) }}
    - require:
      - file: upgrades.conffiles

{#- With old package lists, every upgrade succeeds and installs nothing. A short outage of a mirror is no failure. #}
upgrades.lists.unit:
  file.managed:
    - name: {{ lists_unit }}
    - makedirs: True
    - contents: |
        # Written by rpiomega from `upgrades` of the site file.
        [Service]
        Environment=APT_CONFIG={{ conffiles }}
        ExecStopPost={{ mark_failure('update-stamp', 3) }}
    - require:
      - file: upgrades.conffiles

{#- The first fetches the package lists, the second upgrades. -#}
{% for timer in ('apt-daily.timer', updates) %}
upgrades.{{ timer }}.unmasked:
  service.unmasked:
    - names: {{ [timer, timer | replace('.timer', '.service')] | json }}

upgrades.{{ timer }}:
  systemd_unit.running:
    - name: {{ timer }}
    - enable: True
    - require:
      - service: upgrades.{{ timer }}.unmasked
      - cmd: upgrades.overdue
      - file: upgrades.conffiles.unit
      - file: upgrades.lists.unit
{% endfor %}

upgrades.time.in_force:
  dropin.in_force:
    - name: /etc/systemd/system/apt-daily-upgrade.timer.d/rpiomega.conf
    - require:
      - systemd_unit: upgrades.{{ updates }}
{% else %}
upgrades.time:
  file.absent:
    - name: /etc/systemd/system/apt-daily-upgrade.timer.d/rpiomega.conf

upgrades.conffiles:
  file.absent:
    - names: {{ [lists_unit, unit, conffiles] | json }}

upgrades.failures:
  file.absent:
    - names:
      - {{ stamps }}/update-stamp.rpiomega-failed
      - {{ stamps }}/upgrade-stamp.rpiomega-failed

upgrades.timer:
  cmd.run:
    - name: >-
        if systemctl --quiet is-active {{ updates }}; then
        {{ stop }}; systemctl daemon-reload && systemctl start {{ updates }};
        else systemctl daemon-reload; fi
    - onchanges:
      - file: upgrades.time
      - file: upgrades.conffiles
{% endif %}

{% if upgrades.reboot %}
upgrades.reboot.probe:
  file.managed:
    - name: {{ reboot.probe }}
    - source: salt://upgrades/files/can-reboot
    - mode: '0755'
    - makedirs: True

{% for unit in ('service', 'timer') %}
upgrades.reboot.{{ unit }}:
  file.managed:
    - name: /etc/systemd/system/rpiomega-reboot.{{ unit }}
    - source: salt://upgrades/files/reboot.{{ unit }}
    - template: jinja
    - context: {{ reboot | json }}
    - require:
      - file: upgrades.reboot.probe
    - watch_in:
      - systemd_unit: upgrades.reboot
{% endfor %}

upgrades.reboot:
  systemd_unit.running:
    - name: rpiomega-reboot.timer
    - enable: True
{% elif salt['file.file_exists']('/etc/systemd/system/rpiomega-reboot.timer') %}
upgrades.reboot:
  service.dead:
    - name: rpiomega-reboot.timer
    - enable: False

{% for path in ('/etc/systemd/system/rpiomega-reboot.timer', '/etc/systemd/system/rpiomega-reboot.service', reboot.probe) %}
{{ path }}:
  file.absent:
    - require:
      - service: upgrades.reboot
{% endfor %}
{% endif %}
