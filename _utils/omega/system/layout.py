"""The paths on a node that several modules use. A path that only one module uses is defined in that module."""

# On the master.
SECRETS = "/etc/rpiomega/secrets"
EVICTED = "evicted.{}"  # in SECRETS: exists from the eviction of a node until `rpiomega replace`
LOCAL_CA = "local-ca"  # in SECRETS: the CA for .local names; see omega.cluster.secrets.store
DASHBOARD_PASSWORD = "dashboard.password"  # in SECRETS
CERTIFICATE = "certificates/{}.pem"  # in SECRETS: the chain and key of a domain; see omega.ingress.acme
CONSUL_MARKER = f"{SECRETS}/consul/bootstrapped"  # without it, the master may create a Consul cluster
CONSUL_MANAGEMENT_TOKEN = f"{SECRETS}/consul/management.token"
CONSUL_EXPORT = f"{SECRETS}/consul/exported-keys.json"  # see omega.cluster.consul.transfer
FORMULA = "/srv/rpiomega/formula"
PILLAR = "/srv/rpiomega/pillar"
SITE_FILE = f"{PILLAR}/site.sls"
SITE_FOLDER = "/srv/rpiomega/site"  # the owner's salt/ and pillar/
MASTER_CONFIG = "/etc/salt/master.d/rpiomega.conf"
CONSUL_SNAPSHOTS = "/var/lib/rpiomega/consul-snapshots"
UPGRADE_LOCK = "/run/rpiomega/upgrade/lock"
UPGRADE_JOURNAL = "/var/lib/rpiomega/upgrade/journal.json"

# On every node.
AGENT_CACHE = "/run/rpiomega-agent"  # one folder for each version of `omega.agent`
LIBRARY = "/usr/local/lib/rpiomega"  # consul.programs in salt/rpiomega/defaults.yaml; see omega.board.formula.library
SALT_VENV = "/opt/rpiomega/salt"  # if Salt was installed with pip
SALT_ONEDIR_PYTHON = "/opt/saltstack/salt/bin/python3"  # if it was installed from its packages
APP_DATA = "/srv/rpiomega-data"  # these three have a directory for each app
APP_VERSIONS = "/var/lib/rpiomega/apps"
ORIGINALS = "/var/lib/rpiomega/originals"  # also on other Docker hosts; see omega.apps.migrate.originals
IMAGE_TAGS = "/var/lib/rpiomega/image-tags"  # see omega.apps.images.tags
PULLS = "/var/lib/rpiomega/pulls"  # see omega.apps.images.durable_pull for both
RUNNING_PULLS = "/run/rpiomega-pulls"
APP_RUNTIME = "/run/rpiomega/apps"
APP_ADDRESSES = "/run/rpiomega/addresses"  # see omega.apps.address.claims; salt/apps/addresses.sls watches it
APP_RELEASES = "/var/lib/rpiomega/releases"  # see omega.apps.run.journal; salt/apps/releases.sls watches it
APP_REQUIREMENTS = (
    "/var/lib/rpiomega/requirements"  # see omega.apps.run.requirements; salt/apps/requirements.sls has both paths
)
APP_FAULTS = "/run/rpiomega-requirements"
SEALED_COPIES = "/var/lib/rpiomega/sealed"  # see omega.apps.sealed.copies
POOL = "/srv/rpiomega-pool"  # on managers with replication: the mounted POOL_IMAGE; see omega.replication.pool
REPLICA_RECORDS = "/var/lib/rpiomega/replicas"  # see omega.replication.memory
KEPT_ON_DISK = ".rpiomega-kept"  # at the top of each other file system: the kept data of all apps
POOL_IMAGE = f"{APP_DATA}/rpiomega.pool"
APPS_BY_HOST = "/run/rpiomega-names/apps.json"  # on managers with the ingress; see omega.ingress.daemon
KEPT_STATE = "/var/lib/rpiomega/before-rebuild"  # a folder for each `rpiomega rebuild`; salt/consul has the path too
FIREWALL_RULESET = "/etc/rpiomega/firewall.nft"  # written by salt/firewall

BACKUP_CONFIG = "/etc/rpiomega/backup"
BACKUP_SETTINGS = f"{BACKUP_CONFIG}/settings.json"
BACKUP_FOLDER = "/etc/rpiomega/backup-folder"  # on the backup disk's node: has the path of the backups
BACKUP_STATE = "/var/lib/rpiomega/backup"
# What earlier releases' restores have replaced outside apps: dumps, and links to the copies of files and volumes.
REPLACED = f"{BACKUP_STATE}-replaced"
RESTORE_JOURNALS = f"{BACKUP_STATE}/restores"  # see omega.backup.restore.replacement
BACKUP_REQUESTS = f"{BACKUP_STATE}/requests"  # see omega.repository.backup_requests
BACKUP_RUNTIME = "/run/rpiomega/backup"
BACKUP_LOAN = "/run/rpiomega/backup-loan"  # credentials that the workstation lends a new board for its restore
RETENTION_RECORD = f"{BACKUP_STATE}/forget.json"  # the result of the last retention run; on the master only

DOCKER_CONFIG = "/etc/docker/daemon.json"
DOCKER_RECORD = "/var/lib/rpiomega/docker.json"  # which settings of DOCKER_CONFIG are rpiomega's
# The packages of Docker that rpiomega holds. If the file exists, rpiomega has installed Docker: salt/docker/clean.sls.
DOCKER_HELD = "/var/lib/rpiomega/docker-held.json"
DEFAULT_DOCKER_ROOT = "/var/lib/docker"
DEFAULT_CONTAINERD_ROOT = "/var/lib/containerd"
