#!/bin/sh
# The least that Salt, Docker, Consul, b2 and the development packages need on a blank node. floor.py sets the
# variables, and starts this in the folder of its inputs. For the lab only: the master accepts any key.
# shellcheck disable=SC2154
set -eu

hostnamectl hostname "$NAME"
echo "127.0.1.1 $NAME" >>/etc/hosts

# Salt starts and logs in while the installers run.
salt=/opt/rpiomega/salt.d/$SALT_BUILD
mkdir -p "$salt" /etc/salt
tar -xzf salt.tar.gz -C "$salt"
ln -s "$salt/bin/salt" /usr/local/bin/salt
if [ "$ADDRESS" = "$MASTER" ]; then
    printf 'auto_accept: True\nworker_threads: 3\nlazy_loader_strict_matching: True\n' >/etc/salt/master
    systemd-run --unit=salt-master "$salt/bin/salt-master"
fi
printf 'id: %s\nmaster: %s\nlazy_loader_strict_matching: True\n' "$NAME" "$MASTER" >/etc/salt/minion
systemd-run --unit=salt-minion "$salt/bin/salt-minion"

key=/etc/apt/keyrings/docker.asc
/usr/lib/apt/apt-helper download-file "$DOCKER_KEY_URL" "$key"
echo "Acquire::http::Proxy \"$APT_PROXY\";" >/etc/apt/apt.conf.d/80proxy
# shellcheck disable=SC1091
. /etc/os-release
echo "deb [signed-by=$key] $DOCKER_URI/debian $VERSION_CODENAME stable" >/etc/apt/sources.list.d/docker.list
apt-get -q update
# shellcheck disable=SC2086
DEBIAN_FRONTEND=noninteractive apt-get -qy --no-install-recommends install $PACKAGES

docker load --input consul.tar.gz
docker run --detach --network host --entrypoint consul "$CONSUL_IMAGE" agent -server -data-dir /consul/data \
    -bind "$ADDRESS" -bootstrap-expect "$SERVERS" -retry-join "$MASTER" -retry-interval 1s

index=${PIP_INDEX_URL#*://}
python3 -m venv --without-pip /opt/b2
pip --python /opt/b2/bin/python install --trusted-host "${index%%/*}" --require-hashes --only-binary=:all: --requirement b2.txt
ln -s /opt/b2/bin/b2 /usr/local/bin/b2
