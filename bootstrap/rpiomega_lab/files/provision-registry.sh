#!/bin/sh
# Runs once in a container of the Debian base: a registry that has stand-ins for public images (registry_images.py).
set -eu
here=$(dirname "$0")
. "$here/common.sh"

mkdir -p /etc/postgresql-common
echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf
install_packages python3 python3-pip ca-certificates docker-registry busybox-static postgresql mosquitto mosquitto-clients
trust_extra_certificates
# Only its program is needed, and Debian 12 does not have it.
(cd /tmp && apt-get download -qq miniflux && dpkg-deb --extract miniflux_*.deb /) || true
cat > /etc/docker/registry/config.yml <<'CONFIG'
version: 0.1
log: {level: warn}
storage: {filesystem: {rootdirectory: /srv/registry}}
http: {addr: ':80'}
CONFIG
docker-registry serve /etc/docker/registry/config.yml >/dev/null &
python3 "$here/registry_images.py"
kill $!
clean_up
