{#- Starts the apps for which Swarm runs no supervisor. See _utils/omega/apps/run/autostart.py. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - rpiomega.library

apps.autostart:
  file.managed:
    - name: /etc/systemd/system/rpiomega-autostart.service
    - contents: |
        # Managed by Salt, salt/apps/autostart.sls.
        [Unit]
        Description=Starts the apps that have no supervisor
        After=docker.service
        PartOf=docker.service
        ConditionDirectoryNotEmpty={{ omega.apps.versions }}

        [Service]
        ExecStart=/usr/bin/python3 -IB {{ omega.consul.programs }}/omega/run.py omega.apps.run.autostart
        Environment=MALLOC_ARENA_MAX=1
        Restart=on-failure
        RestartSec=10
    - require:
      - rpiomega_library: rpiomega.library

{#- As `systemctl enable` would, but without another reload of systemd. #}
apps.autostart.enabled:
  file.symlink:
    - name: /etc/systemd/system/docker.service.wants/rpiomega-autostart.service
    - target: /etc/systemd/system/rpiomega-autostart.service
    - makedirs: True
    - require:
      - file: apps.autostart
