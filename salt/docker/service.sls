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

docker.service:
  service.running:
    - name: docker
    - enable: True
    - require:
      - docker_engine: docker.config
