# The states in test-kitchen (Ruby), one container per suite, masterless: docs/reference/lab.md.
# `make kitchen` runs it.
driver:
  name: docker
  use_sudo: false
  privileged: true                      # systemd, and a Docker daemon of its own
  run_command: /lib/systemd/systemd
  remove_images: true                   # `kitchen destroy` takes the images along; the volumes stay
  volume: [/var/lib/docker, /var/lib/containerd]
  provision_command:
    - >-
      apt-get update && apt-get install -y --no-install-recommends systemd systemd-sysv dbus iproute2
      python3-venv python3-dev gcc gnupg ca-certificates
    # As on a board without onedir packages: Salt in a venv of its own, with the libraries that our modules use.
    - python3 -m venv /opt/rpiomega/salt
    - TMPDIR=/var/tmp /opt/rpiomega/salt/bin/pip install 'salt~=3008.0' docker py-consul
    - ln -s /opt/rpiomega/salt/bin/salt-call /usr/local/bin/salt-call

provisioner:
  name: salt_solo
  # kitchen-salt would install Salt from a repository that no longer exists: provision_command installs it.
  salt_install: none
  salt_version: latest
  require_chef: false
  log_level: warning
  is_file_root: true                    # the whole checkout lands in /tmp/kitchen/srv/salt
  salt_copy_filter: [.git, .venv, .lab, .kitchen, .hypothesis, .pytest_cache, .mypy_cache, .ruff_cache, __pycache__]
  salt_state_top: /srv/top/top.sls      # the suite's own, found before salt/top.sls
  salt_minion_extra_config:
    file_roots:
      base: [/tmp/kitchen/srv/top, /tmp/kitchen/srv/salt/salt, /tmp/kitchen/srv/served]
    module_dirs: [/tmp/kitchen/srv/salt]
    pillar_dirs: [/tmp/kitchen/srv/salt/_pillar]
    ext_pillar:
      # The state rpiomega.library fetches the formula's code from `archives`, which must be one of the file_roots.
      - rpiomega: {secrets: /etc/rpiomega/secrets, archives: /tmp/kitchen/srv/served}
  pillars:
    top.sls:
      base:
        '*': [site]
  # The address that the suite's site file gives the node; a container's own is not known before it runs.
  pre_salt_command: sudo ip address replace 10.250.0.1/24 dev lo

platforms:
  - name: debian-trixie
    driver_config: {image: 'debian:trixie', platform: debian}
  - name: debian-bookworm
    driver_config: {image: 'debian:bookworm', platform: debian}

# The shell verifier passes a command only the data of the instance, so each suite names its site file.
verifier:
  name: shell

suites:
  # A cluster of one: everything.
  - name: single
    driver_config: {hostname: kitchen-single}
    provisioner:
      salt_minion_id: kitchen-single
      pillars_from_files: {site.sls: tests/kitchen/single.sls}
      state_top: {base: {'*': [packages, time, journal, swap, memory, upgrades, docker, firewall, image_cache, b2, consul, swarm, backup]}}
    verifier:
      command: >-
        .venv/bin/python -m pytest -p no:cacheprovider --hosts=docker://$KITCHEN_CONTAINER_ID
        --site=tests/kitchen/single.sls
        -k "not (test_apps or test_board or test_catch_up or test_repo or test_updates.py)" tests/verify

  # The master of a larger site, before its other nodes exist: it starts Consul and the swarm alone.
  - name: master
    driver_config: {hostname: kitchen-master}
    provisioner:
      salt_minion_id: kitchen-master
      pillars_from_files: {site.sls: tests/kitchen/cluster.sls}
      state_top: {base: {'*': [packages, time, journal, swap, memory, upgrades, docker, firewall, image_cache, b2, consul, swarm, backup]}}
    verifier:
      command: >-
        .venv/bin/python -m pytest -p no:cacheprovider --hosts=docker://$KITCHEN_CONTAINER_ID
        --site=tests/kitchen/cluster.sls
        -k "not (test_apps or test_board or test_catch_up or test_repo or test_updates.py or every_node)" tests/verify

  # On these, Consul and the swarm need the master, which test-kitchen's containers cannot reach: the lab tests that.
  - name: manager
    driver_config: {hostname: kitchen-manager}
    provisioner:
      salt_minion_id: kitchen-manager
      pillars_from_files: {site.sls: tests/kitchen/cluster.sls}
      state_top: {base: {'*': [packages, time, journal, swap, memory, upgrades, docker, firewall, b2, backup]}}
    verifier:
      command: >-
        .venv/bin/python -m pytest -p no:cacheprovider --hosts=docker://$KITCHEN_CONTAINER_ID
        --site=tests/kitchen/cluster.sls
        -k "not (test_apps or test_board or test_catch_up or test_repo or test_updates.py
        or test_image_cache or test_consul or test_swarm)" tests/verify

  - name: worker
    driver_config: {hostname: kitchen-worker}
    provisioner:
      salt_minion_id: kitchen-worker
      pillars_from_files: {site.sls: tests/kitchen/cluster.sls}
      state_top: {base: {'*': [packages, time, journal, swap, memory, upgrades, docker, firewall, b2, backup]}}
    verifier:
      command: >-
        .venv/bin/python -m pytest -p no:cacheprovider --hosts=docker://$KITCHEN_CONTAINER_ID
        --site=tests/kitchen/cluster.sls
        -k "not (test_apps or test_board or test_catch_up or test_repo or test_updates.py
        or test_image_cache or test_consul or test_swarm)" tests/verify
