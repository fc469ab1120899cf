# The site file's defaults. Made by `python -m rpiomega.site.reference --all`: change the schema instead.
site:
  network:
    prefix: 24
    gateway: null
    dns: []
    manage: true
    wifi: null
    rollback: 120
  users:
    admin: pi
    identity: ''
    known_hosts: ''
    port: 22
  system:
    timezone: ''
    locale: ''
    swap: keep
    ssh_passwords: keep
  salt:
    version: '3008'
    source: auto
    repository:
      uri: https://packages.broadcom.com/artifactory/saltproject-deb/
      key_url: https://packages.broadcom.com/artifactory/api/security/keypair/SaltProjectKey/public
      fingerprint: 10857FFDD3F91EAE577A21D664CBBC8173D76B3F
  docker:
    source: vendor
    version: ''
    repository:
      uri: https://download.docker.com/linux
      key_url: https://download.docker.com/linux/debian/gpg
      fingerprint: 9DC858229FC7DD38854AE2D88D81803C0EBFCD88
    allow_downgrade: false
    mirrors: []
    insecure_registries: []
    data_root: ''
    move_data: false
    daemon: {}
    unused_images: 30
  consul:
    image: hashicorp/consul:1.22.7
    archive: ''
    allow_unsupported_upgrade: false
    dns: false
    snapshots:
      every: 24
      keep: 14
    ready_timeout: 300
    raft_multiplier: 5
  b2:
    enabled: true
    version: 5.0.2
    endpoint: ''
    credentials: {}
    buckets: {}
    application_keys: {}
  backup:
    bucket: ''
    schedule: 00:30
    keep:
      daily: 7
      weekly: 4
      monthly: 6
    paths: []
    exclude: []
    volumes: {}
    immutable: 0
    hidden_days: 30
    max_age: 36
    upload: 0
    download: 0
    drill:
      every: weekly
    ping: ''
    restic:
      source: auto
      version: 0.19.1
      sha256: {}
      mirror: ''
  packages:
    extra: []
    roles: {}
  formula:
    remote: ''
    branch: main
    signers: []
    every: 0
  swarm:
    enabled: true
    bootstrap_timeout: 300
    promote_timeout: 120
    min_free_mb: 500
    readdress: false
    data_path_addr: ''
    data_path_port: null
    default_addr_pool: []
    subnet_size: null
    spec:
      autolock: null
      unlock: keep
      task_history: null
      heartbeat_tick: null
      election_tick: null
      snapshot_interval: null
      keep_old_snapshots: null
      log_entries_for_slow_followers: null
      dispatcher_heartbeat: null
      cert_expiry: null
      external_cas: null
      ca_force_rotate: null
      labels: {}
      labels_state: merge
    stacks: {}
    labels: merge
  sources:
    apt_proxy: ''
    pip_index: ''
    ca_bundle: ''
  cache:
    packages: false
    images: false
    image: null
    upstream: https://registry-1.docker.io
  upgrades:
    security: false
    start: 02:00
    gap: 30
    reboot: false
    hold: []
  time:
    servers: []
  journal:
    storage: keep
    max_use: ''
node:
  host: ''
  interface: ''
  roles:
    - worker
  packages: []
  docker:
    source: site
    data_root: ''
  backup:
    paths: []
  availability: keep
  labels: {}
