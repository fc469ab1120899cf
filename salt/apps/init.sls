{#- What a node needs to run apps: Compose, the supervisor, and the data folder. See docs/explanation/architecture.md. -#}
{% from 'rpiomega/map.jinja' import omega, node, docker with context %}
{% from 'apps/version.jinja' import is_damaged with context %}
{% set apps = omega.apps %}

include:
  - docker
  - packages.dpkg
  - apps.addresses
  - apps.autostart
  - apps.first_release
  - apps.haproxy
  - apps.image
  - apps.jobs
  - apps.requirements
  - apps.releases
  - rpiomega.library

{#- Debian 12 has only Compose 1, and `rpiomega deploy` then says that the node needs Docker's packages. #}
{% set has_compose = salt['cmd.retcode']('docker compose version', python_shell=True, ignore_retcode=True) == 0 %}
{% if not has_compose and (docker.source == 'vendor' or grains['oscodename'] != 'bookworm') %}
apps.compose:
  pkg.installed:
    - pkgs: [{{ apps.compose.get(docker.source) or apps.compose.get(grains['os'], apps.compose.Debian) }}]
    - install_recommends: False
    - cache_valid_time: 900
    - aggregate: True
    - require:
      - docker_engine: docker.install
{% endif %}

apps.supervisor:
  file.managed:
    - name: {{ omega.consul.programs }}/supervisor.sh
    - source: salt://apps/files/supervisor.sh
    - mode: '0755'
    - require:
      - rpiomega_library: rpiomega.library

{#- The first two are for the dashboard. A board without a clock knows the time of its boot only once it has
    reached a time server. #}
{% for job, module, after_boot, interval in [
    ('boot-event', 'omega.system.events', '3min', ''),
    ('update-check', 'omega.apps.images.update_check', '20min', '12h'),
    ('checkpoint-expiry', 'omega.apps.data.store', '30min', '12h')] %}
apps.{{ job }}:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-{{ job }}.service:
        - contents: |
            # Managed by Salt, salt/apps/init.sls.
            [Service]
            Type=oneshot
            ExecStart=/usr/bin/python3 -I {{ omega.consul.programs }}/omega/run.py {{ module }}
      - /etc/systemd/system/rpiomega-{{ job }}.timer:
        - contents: |
            # Managed by Salt, salt/apps/init.sls.
            [Timer]
            OnStartupSec={{ after_boot }}
            {{ 'OnUnitActiveSec=' ~ interval if interval }}
{% endfor %}

{#- The path is omega.system.layout.SEALED_COPIES. #}
apps.sealed:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-sealed.service:
        - contents: |
            # Managed by Salt, salt/apps/init.sls.
            [Unit]
            Description=Removes the sealed copies of apps when their time is up
            After=docker.service
            StartLimitIntervalSec=0

            [Service]
            ExecStart=/usr/bin/python3 -I {{ omega.consul.programs }}/omega/run.py omega.apps.sealed.expiry
            Restart=on-failure
            RestartSec=1min
      - /etc/systemd/system/rpiomega-sealed.path:
        - contents: |
            # Managed by Salt, salt/apps/init.sls.
            [Path]
            DirectoryNotEmpty=/var/lib/rpiomega/sealed
            MakeDirectory=yes

{#- One target for all timers and paths. It stops with any of them, so the next apply starts that one again. #}
{% set triggers = [
    'addresses.path', 'jobs.path', 'requirements.path', 'releases.path', 'sealed.path',
    'boot-event.timer', 'checkpoint-expiry.timer', 'supervisor-image.timer', 'update-check.timer'] %}
apps.target:
  file.managed:
    - name: /etc/systemd/system/rpiomega-apps.target
    - contents: |
        # Managed by Salt, salt/apps/init.sls.
        [Unit]
        Description=The timers and paths that look after apps
        {%- for unit in triggers %}
        BindsTo=rpiomega-{{ unit }}
        After=rpiomega-{{ unit }}
        {%- endfor %}

        [Install]
        WantedBy=multi-user.target
  systemd_unit.running:
    - name: rpiomega-apps.target
    - enable: True
    - require:
      - rpiomega_library: rpiomega.library
      - file: apps.addresses
      - file: apps.autostart.enabled
      - file: apps.boot-event
      - file: apps.checkpoint-expiry
      - file: apps.image
      - file: apps.image.timer
      - file: apps.jobs
      - file: apps.requirements
      - file: apps.releases
      - file: apps.sealed
      - file: apps.update-check
    {#- A running target stops when it is bound to a new unit. #}
    - watch:
      - file: apps.target

apps.addresses.restart:
  cmd.run:
    - name: systemctl try-restart rpiomega-addresses.service
    - onchanges:
      - file: apps.addresses
      - file: apps.addresses.settings
    - require:
      - systemd_unit: apps.target

apps.requirements.restart:
  cmd.run:
    - name: systemctl try-restart --no-block rpiomega-requirements.service
    - onchanges:
      - file: apps.requirements
    - require:
      - systemd_unit: apps.target

{% if node.get('app_data') and not (salt['file.is_link'](apps.data) and salt['file.readlink'](apps.data) == node.app_data) %}
apps.data:
  cmd.script:
    - source: salt://apps/files/use-disk.sh
    - args: {{ (apps.data ~ ' ' ~ node.app_data | quote) | json }}
{% endif %}

{#- For a new card, or a damaged file. An older pillar must not revert what `rpiomega deploy` has written. #}
{% for name in pillar.get('rpiomega_secrets', {}).get('apps', {}) %}
apps.version.{{ name }}:
  file.managed:
    - name: {{ apps.versions }}/{{ name }}/compose.json
    - contents_pillar: rpiomega_secrets:apps:{{ name }}
    - replace: {{ is_damaged(apps.versions ~ '/' ~ name ~ '/compose.json') }}
    - show_changes: False
    - mode: '0600'
    - makedirs: True
{% endfor %}
