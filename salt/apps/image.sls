{#- The image of the apps' supervisors, and a timer that builds it again after it was pruned. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set image = omega.apps.supervisor_image %}
{% set program = omega.consul.programs ~ '/supervisor-image' %}

include:
  - docker
  - rpiomega.library

apps.image:
  file.managed:
    - name: {{ program }}
    - source: salt://apps/files/supervisor-image.sh
    - mode: '0755'
    - require:
      - rpiomega_library: rpiomega.library
  cmd.run:
    - name: {{ program }} {{ image }}
    - shell: /bin/sh
    - stateful:
      - test_name: docker image inspect {{ image }} >/dev/null 2>&1 || echo "changed=yes comment='Would create {{ image }}'"
    - require:
      - file: apps.image
      - systemd_unit: docker.service

apps.image.timer:
  file.managed:
    - names:
      - /etc/systemd/system/rpiomega-supervisor-image.service:
        - contents: |
            # Managed by Salt, salt/apps/image.sls.
            [Service]
            Type=oneshot
            # A request to Docker's socket would start a dockerd that was stopped on purpose.
            ExecCondition=/bin/systemctl is-active --quiet docker.service
            ExecStart={{ program }} {{ image }}
            TimeoutStartSec=5min
            # Log the program's output, but not each run: that would write to the card every minute.
            SyslogLevel=notice
            LogLevelMax=notice
      - /etc/systemd/system/rpiomega-supervisor-image.timer:
        - contents: |
            # Managed by Salt, salt/apps/image.sls.
            [Timer]
            OnActiveSec=50s
            OnUnitInactiveSec=50s
            AccuracySec=1s
