# Internal settings of the formula. The site file's defaults are in site.yaml, which is generated from the schema in
# bootstrap/rpiomega/site/: the workstation needs them without this directory, and the nodes have no pydantic.
# Settings that replace the site's on some nodes.
overrides:
  # Of the home network, a remote node reaches only the cluster's ports.
  remote:
    network: {manage: false}
    firewall: {trusted: []}
    sources: {apt_proxy: '', pip_index: ''}
    cache: {packages: false, images: false}
    time: {servers: []}
  cloud:
    backup: {bucket: '', disk: ''}

packages:
  # Build tools, installed on every node.
  development:
    - build-essential
    - git
    - python3
    - python3-dev
    - python3-pip
    - python3-venv
  # What the states install. `rpiomega up` gives a new board its groups together with Salt: rpiomega.setup.packages.
  groups:
    alertmanager: [prometheus-alertmanager]
    dashboard: [python3-flask, python3-packaging, python3-waitress]
    exporter: [prometheus-node-exporter]
    haproxy: [haproxy]
    history: [rsync]
    keepalived: [keepalived, curl]    # curl is for `rpiomega verify`
    names: [avahi-daemon, avahi-utils, openssl]
    prometheus: [prometheus]
    replication: [btrfs-progs, rsync]
    resolver: [ca-certificates, dnsmasq-base]
    rest_server: [restic-rest-server]
    upgrades: [unattended-upgrades]
  # Their programs run under units of our own, so salt/packages/files/unused-unit.conf disables the packages' units.
  unused_units: [haproxy, prometheus, prometheus-alertmanager, prometheus-node-exporter]

docker:
  # Defaults for daemon.json: without rotation, container logs fill the SD card.
  log_defaults:
    log-driver: json-file
    log-opts: {max-size: 10m, max-file: '3'}
  # {code name: directory in Docker's repository}, for derivatives of Debian and Ubuntu.
  repository_of:
    bookworm: debian
    trixie: debian
    forky: debian
    jammy: ubuntu
    noble: ubuntu
    plucky: ubuntu
    questing: ubuntu
    resolute: ubuntu
  # Current and former locations of the vendor's packages. Other source entries for them are removed.
  vendor_places: [download.docker.com/linux, apt.dockerproject.org]
  packages:
    vendor: [docker-ce, docker-ce-cli, containerd.io]
    distribution: [docker.io]
    # Distribution releases that ship the Docker CLI as a separate package.
    distribution_cli: {trixie: [docker-cli], forky: [docker-cli]}
    # The container runtime, which is versioned separately from the engine.
    runtime: {vendor: [containerd.io], distribution: [containerd, runc]}
    # Packages that conflict with those of a source.
    conflicting:
      vendor: [docker.io, docker-cli, containerd, runc, podman-docker]
      distribution: [docker-ce, docker-ce-cli, docker-ce-rootless-extras, containerd.io]

# omega.system.layout, omega.apps.model.naming and omega.master.channel have the same values.
apps:
  data: /srv/rpiomega-data
  versions: /var/lib/rpiomega/apps
  channel_port: 5496   # on the master, while the module `app` runs a plan
  supervisor_image: localhost:1/rpiomega/supervisor:1   # no registry can have this name
  compose: {vendor: docker-compose-plugin, Debian: docker-compose, Ubuntu: docker-compose-v2}

# omega.system.layout, omega.apps.run.replicas and salt/replication/files/pool.sh have the same values.
replication:
  port: 5492
  image: /srv/rpiomega-data/rpiomega.pool
  pool: /srv/rpiomega-pool
  settings: /etc/rpiomega/replication.json

# restic's REST server for the backup disk. omega.repository.backup_disk has the same ports.
rest_server:
  ports: {nodes: 5497, maintenance: 5498, space: 5499}
  marker: /etc/rpiomega/backup-folder
  settings: /etc/rpiomega/backup/server.json
  unit: /etc/systemd/system/rpiomega-rest-server.service
  # These releases get the vendor's binary.
  not_packaged_in: [bullseye, bookworm, jammy, noble]
  releases: https://github.com/restic/rest-server/releases/download
  folder: /opt/rpiomega/rest-server
  version: 0.14.0
  sha256:
    amd64: 4c9c95bc079a0334e81fad379b19dc5c3353c71c2c88d652cafce2081c2b1c66
    arm64: cef139cbe8b27b16bda731d17f093b0aa466b8c60b136c12d78b6f2bff3daf22

b2:
  venv: /opt/rpiomega/b2

# From the external pillar: omega.board.formula.package.PackageVersion.
package: {source: '', modules: '', library: ''}

consul:
  config_dir: /etc/rpiomega/consul
  container: rpiomega-consul
  marker: /etc/rpiomega/secrets/consul/bootstrapped   # beside the secrets: restored or lost together with them
  volume: rpiomega-consul
  ready_timeout: 900   # seconds: other nodes may still be installing Docker
  programs: /usr/local/lib/rpiomega
  snapshot_dir: /var/lib/rpiomega/consul-snapshots
  kept_state: /var/lib/rpiomega/before-rebuild   # omega.system.layout.KEPT_STATE
  management_token: /etc/rpiomega/secrets/consul/management.token

ingress:
  stack: rpiomega-ingress
  proxy_config: /etc/rpiomega/docker-proxy.cfg
  proxy_script: /etc/rpiomega/docker-proxy.lua
  api_dir: /var/lib/rpiomega/ingress/api
  dynamic_dir: /var/lib/rpiomega/ingress/dynamic
  # Ports on the loopback interface of Traefik's container. omega.system.routes has the same names.
  entry_points: {web: 8000, websecure: 8001, public-http: 8002, public: 8003}
  # Those that Traefik publishes on its node; see salt/keepalived/files/ports.nft. omega.system.routes has the same.
  ports: {http: 5488, https: 5489}
  acme_settings: /etc/rpiomega/acme.json

# The resolver of the apps on each node at home. omega.apps.run.local_names has the same address and path.
names:
  resolver: 169.254.53.53
  resolver_port: 5493
  ca: /etc/rpiomega/resolver/ca.pem

# rpiomega.health.dashboard.facts has the same values.
dashboard:
  facts_port: 5494
  port: 5495
  settings: /etc/rpiomega/dashboard.json

# omega.board.formula.revisions has the same values.
catch_up:
  port: 5487
  record: /etc/rpiomega/revisions.json

monitoring:
  deputy: ''                                        # from the external pillar
  deputy_port: 19090                                # Prometheus's API, for the deputy
  # Not node_exporter's usual 9100, which the owner's own exporter may use.
  exporter_port: 19100
  prometheus: 127.0.0.1:9090
  alertmanager: 127.0.0.1:9093
  config_dir: /etc/rpiomega/monitoring
  rules_dir: /etc/rpiomega/monitoring/rules
  collector_settings: /etc/rpiomega/metrics.json    # omega.health.monitoring.consul_health has the same path
  text_dir: /run/rpiomega-metrics                   # RuntimeDirectory of salt/consul/files/health.service
  storage: /var/lib/rpiomega/prometheus
  retention: {time: 30d, size: 500MB}

alerts:
  config_dir: /etc/rpiomega/alerts
  state_directory: rpiomega-alertmanager    # below /var/lib

formula:
  path: /srv/rpiomega/formula
  local_remote: /srv/rpiomega/formula.git

cache:
  packages_port: 3142

image_cache:
  port: 5000
  config: /etc/docker/registry/rpiomega-image-cache.yml
  folder: /var/lib/docker-registry
  container: rpiomega-image-cache

# The registry for built images. omega.apps.model.built_images has the same values.
registry:
  ports: {pull: 5490, push: 5491}
  config: /etc/docker/registry/rpiomega
  storage: /var/lib/rpiomega-registry
  push_config: /etc/rpiomega/registry
  unit: /etc/systemd/system/rpiomega-registry@.service
  buildx: {vendor: docker-buildx-plugin, distribution: docker-buildx}

firewall:
  # Ports that accept only the site's nodes. They are closed whatever a node's roles are, so a new role opens nothing.
  cluster_ports:
    tcp:
      - 4505    # Salt
      - 4506
      - 2377    # swarm management
      - 7946    # swarm gossip
      - 8300    # Consul RPC
      - 8301    # Consul gossip
      - 8302
    udp:
      - 7946    # swarm gossip
      - 4789    # overlay networks (VXLAN)
      - 8301    # Consul gossip
      - 8302

upgrades:
  config: /etc/apt/apt.conf.d/60rpiomega-upgrades
  # Origins-Pattern of unattended-upgrades: the distributions' security fixes. One of them must match a source.
  # Raspbian has no separate security suite.
  origins:
    - origin=Debian,codename=${distro_codename}-security,label=Debian-Security
    - origin=Raspbian,codename=${distro_codename},label=Raspbian
    - origin=Ubuntu,archive=${distro_codename}-security,label=Ubuntu
  # These archives have no security suite either, and are the only source of their boards' kernel and firmware.
  board_origins:
    - origin=Raspberry Pi Foundation,codename=${distro_codename},label=Raspberry Pi Foundation
  # Only with `upgrades.reboot`: Armbian's package deletes the modules of the running kernel, and Docker needs them.
  reboot_origins:
    - origin=Armbian,codename=${distro_codename},label=Armbian
  # Docker and Salt are upgraded by the states, one manager at a time. On some boards Armbian's U-Boot package rewrites
  # the boot loader in place, and a power cut would leave the board unbootable.
  held: [docker*, containerd*, runc, salt-*, linux-u-boot-*]

journal:
  ramlog: /etc/default/armbian-ramlog

wifi:
  interfaces: /sys/class/net
  udev_rule: /etc/udev/rules.d/81-rpiomega-wifi.rules    # after 80-net-setup-link.rules, which names the interface
  network_manager: /etc/NetworkManager/conf.d/zz-rpiomega-wifi.conf

minion:
  queues: /var/cache/salt/minion/queues
  queues_config: /etc/tmpfiles.d/rpiomega-salt.conf

watchdog:
  # The low number lets a drop-in of the owner or of the distribution win.
  config: /etc/systemd/system.conf.d/10-rpiomega-watchdog.conf
  container_mark: /run/systemd/container    # by systemd; the grain `virtual` does not know every kind
  device: /sys/class/watchdog/watchdog0
  timeout: 60

# The MB that each unit keeps when memory is short: what a login, the hardware watchdog and `rpiomega status` need.
memory:
  drop_in: 10-rpiomega-memory.conf    # the low number lets a drop-in of the owner win
  others: {init.scope: 16, user.slice: 32}
  services:
    containerd.service: 48
    dbus.service: 4
    docker.service: 96
    rpiomega-consul-health.service: 24
    ssh.service: 16
    systemd-journald.service: 16
    systemd-logind.service: 4

swap:
  config: /etc/systemd/zram-generator.conf
  size: min(ram / 2, 4096)    # uncompressed size in MB; zram-generator.conf(5)
