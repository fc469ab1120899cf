{#- Finishes an update whose command is gone, as after a power cut. See _utils/omega/apps/run/recovery.py. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - rpiomega.library

apps.releases:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-releases.service:
        - contents: |
            # Managed by Salt, salt/apps/releases.sls.
            [Unit]
            Description=Finish the interrupted updates of apps
            # At a shutdown this ends first, so a container that Docker stops does not count as a failed version.
            After=docker.service
            StartLimitIntervalSec=0

            [Service]
            ExecStart=/usr/bin/python3 -I {{ omega.consul.programs }}/omega/run.py omega.apps.run.recovery
      - /etc/systemd/system/rpiomega-releases.path:
        - contents: |
            # Managed by Salt, salt/apps/releases.sls.
            [Path]
            # Hidden files do not count.
            DirectoryNotEmpty=/var/lib/rpiomega/releases
            MakeDirectory=true
