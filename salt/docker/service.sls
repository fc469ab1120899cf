{#- A board without a real-time clock boots with the time of its last shutdown. If its swarm certificate is not yet
    valid then, the engine never retries, so start it after time synchronisation. salt/time limits the wait. -#}
docker.clock:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-clock.conf
    - makedirs: True
    - contents: |
        # Written by rpiomega.
        [Unit]
        Wants=time-sync.target
        After=time-sync.target
    - require:
      - docker_engine: docker.config

{#- Docker would mount the empty directory that an absent disk leaves on the card. Without that directory a container
    does not start, and Swarm tries again. systemd creates it when the disk appears. #}
docker.disks:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-disks.conf
    - source: salt://docker/files/disks.conf
    - require:
      - file: docker.clock

{#- By default dockerd gets as much CPU time as any one container. On a busy node it then misses its heartbeats, and
    the swarm takes the node for down. #}
docker.priority:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-priority.conf
    - contents: |
        # Written by rpiomega.
        [Service]
        CPUWeight=10000
    - require:
      - file: docker.clock

{#- dockerd waits for each container's own stop timeout. By default systemd kills it after 90 s, takes the network down,
    and kills the containers after 90 s more. An app has up to ten minutes, as its supervisor does. #}
docker.stop_timeout:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-stop.conf
    - contents: |
        # Written by rpiomega.
        [Service]
        TimeoutStopSec=11min
    - require:
      - file: docker.clock

{#- dockerd moves an overlay network's interface to the host before it deletes it, and often exits in between. No task
    of that network could then start on this node: "error creating vxlan interface" (moby/libnetwork#1765). #}
docker.vxlan:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-vxlan.conf
    - source: salt://docker/files/vxlan.conf
    - require:
      - file: docker.clock

{#- dockerd logs the statistics of each overlay network every five minutes, and each entry costs the card many pages
    of the journal. The filter needs systemd 253. #}
{% if grains.get('systemd', {}).get('version', '0') | int >= 253 %}
docker.log_filter:
  file.managed:
    - name: /etc/systemd/system/docker.service.d/rpiomega-log.conf
    - contents: |
        # Written by rpiomega.
        [Service]
        LogFilterPatterns=~level=info msg=.NetworkDB stats
    - require:
      - file: docker.clock
{% endif %}

docker.service:
  systemd_unit.running:
    - name: docker
    - enable: True
    - require:
      - docker_engine: docker.config
