#!yaml
# Example site file. `rpiomega init` generates your own; or copy this one to site.sls, and run `rpiomega site add`.
# It is plain YAML without Jinja. Only `cluster` and `nodes` are required. Apart from these and `network`, all values
# below are the defaults. Reference: `rpiomega help site`. Validate with `rpiomega check`.
rpiomega:
  cluster: omega

  # One entry per board; the key becomes its host name. address: permanent address; host: current one, if different.
  # One node is the Salt master; 1, 3 or 5 are Swarm managers, the others workers.
  nodes:
    rpiomega-master:
      address: 192.168.1.10
      host: raspberrypi.local
      roles: [master, manager]
    rpiomega-2:
      address: 192.168.1.11
      roles: [manager]
    rpiomega-3:
      address: 192.168.1.12
      roles: [manager]
    rpiomega-4:
      address: 192.168.1.13
      roles: [worker]

  # `manage: false` leaves addresses to your router's DHCP reservations.
  network:
    prefix: 24
    gateway: 192.168.1.1
    dns: [192.168.1.1]
    manage: true

  # SSH login: by key, with passwordless `sudo`.
  users:
    admin: pi
    authorized_keys: []  # the line of each admin's .pub file; see `rpiomega help access admins`
    identity: ""
    port: 22

  # Quote versions, or YAML reads them as numbers.
  salt:
    version: "3008"
    source: auto

  # vendor: Docker's own apt repository; distribution: docker.io
  docker:
    source: vendor
    version: ""

  consul:
    image: hashicorp/consul:1.22.7
    archive: ""

  # Nightly backups. disk: where a disk or a NAS is mounted, such as /mnt/usb; bucket: adds a copy away from home.
  backup:
    disk: ""
    bucket: ""

  # The Backblaze B2 command on every node; credentials: `rpiomega help states`
  b2:
    enabled: true

  packages:
    extra: []

  # Without a remote the master keeps the copy of this formula that the bootstrap sent.
  formula:
    remote: ""
    branch: main

  swarm:
    enabled: true

  # The cluster's ports accept only the nodes. To restrict other ports: `rpiomega help access firewall`
  firewall:
    enabled: true

  # Package caches, mirrors and certificate authorities of the site.
  sources:
    apt_proxy: ""
    pip_index: ""
    ca_bundle: ""
