#!/bin/sh
# Runs once in a container of the Debian base: leaves a registry's storage in /srv/registry, with the stand-ins of
# registry_lived_in.py.
set -eu
here=$(dirname "$0")
. "$here/common.sh"

printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d
chmod 755 /usr/sbin/policy-rc.d
install_packages python3 ca-certificates docker-registry busybox-static git nginx mariadb-server-core \
    mariadb-client-core apache2 libapache2-mod-php php-mysql wordpress wordpress-theme-twentytwentyfive
trust_extra_certificates
export SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt MAMBA_ROOT_PREFIX=/tmp/mamba
"$here/micromamba" create --yes --quiet --no-deps --ssl-verify "$SSL_CERT_FILE" --prefix /tmp/gitea \
    --override-channels --channel conda-forge gitea

echo "{version: 0.1, storage: {filesystem: {rootdirectory: /srv/registry}}, http: {addr: ':80'}}" > /tmp/registry.yml
docker-registry serve /tmp/registry.yml >/dev/null 2>&1 &
python3 "$here/registry_lived_in.py"
kill $!
rm -rf /tmp/*
clean_up
