{#- Watches the apps' disks, shares and devices, on a node whose apps have any. See _utils/omega/apps/run/watcher.py. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - rpiomega.library

apps.requirements:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-requirements.service:
        - contents: |
            # Managed by Salt, salt/apps/requirements.sls.
            # Library: {{ omega.package.library }}
            [Unit]
            Description=Watches the disks, shares and devices of apps
            # At a shutdown this ends first, and so mounts nothing again.
            After=docker.service remote-fs.target
            StartLimitIntervalSec=0

            [Service]
            # No option here may create a mount namespace.
            ExecStart=/usr/bin/python3 -IB {{ omega.consul.programs }}/omega/run.py omega.apps.run.watcher
            Environment=MALLOC_ARENA_MAX=1
            RuntimeDirectory=rpiomega-requirements
            Restart=on-failure
            RestartSec=10
            # A running fsck, and the daemon of a FUSE mount such as ntfs-3g, must outlast a restart.
            KillMode=process
      - /etc/systemd/system/rpiomega-requirements.path:
        - contents: |
            # Managed by Salt, salt/apps/requirements.sls.
            [Path]
            DirectoryNotEmpty=/var/lib/rpiomega/requirements
            MakeDirectory=true
    - require:
      - rpiomega_library: rpiomega.library
