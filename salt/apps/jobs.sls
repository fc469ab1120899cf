{#- Runs the scheduled jobs of apps. Their timers are in /run; see _utils/omega/apps/run/jobs.py. -#}
{% from 'rpiomega/map.jinja' import omega with context %}

include:
  - rpiomega.library

apps.jobs:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-job@.service:
        - contents: |
            # Managed by Salt, salt/apps/jobs.sls.
            [Unit]
            Description=The job %i
            # At a shutdown this ends first, and so records that the job was interrupted.
            After=docker.service
            # `rpiomega status` reports a failed job, and the unit must not outlast its app.
            CollectMode=inactive-or-failed

            [Service]
            Type=oneshot
            ExecStart=/usr/bin/python3 -IB {{ omega.consul.programs }}/omega/run.py omega.apps.run.job_runner %i
            KillMode=mixed
      - /etc/systemd/system/rpiomega-jobs.service:
        - contents: |
            # Managed by Salt, salt/apps/jobs.sls.
            [Unit]
            Description=Update the timers of the apps' jobs
            StartLimitIntervalSec=0

            [Service]
            Type=oneshot
            ExecStart=/usr/bin/python3 -IB {{ omega.consul.programs }}/omega/run.py omega.apps.run.job_timers
      - /etc/systemd/system/rpiomega-jobs.path:
        - contents: |
            # Managed by Salt, salt/apps/jobs.sls.
            [Path]
            DirectoryNotEmpty=/run/rpiomega/apps.jobs
            MakeDirectory=true
    - require:
      - rpiomega_library: rpiomega.library
