"""Constants of the registry for built images. salt/rpiomega/defaults.yaml has the same values under `registry`."""

PORTS = {"pull": 5490, "push": 5491}  # the keys are also the user names, and the instances of the systemd unit
CONFIG = "/etc/docker/registry/rpiomega"
STORAGE = "/var/lib/rpiomega-registry"
PUSH_CONFIG = "/etc/rpiomega/registry"  # on managers: the Docker CLI's configuration directory with the push login
ENABLED = "registry.enabled"  # in layout.SECRETS: exists since the cluster's first build
LABEL = "rpiomega.built"  # on every built image
IMPORTED = "imported-"  # begins the tag of an image that `rpiomega import` has copied
# The warning of a stack's state, by which a recovery knows the stack.
MISSING = "stack {name} was skipped: the master's registry lacks its built images; run `rpiomega deploy` again"
