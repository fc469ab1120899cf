#!/bin/sh
# Runs once in a container of the Debian base: apt repositories laid out and signed as the vendors' own, with the closest
# builds of their programs that can be had.
# Environment: PARTS, some of "docker salt"; RELEASE, Debian's code name; MIRROR, Debian's mirror.
set -eu
here=$(dirname "$0")
. "$here/common.sh"

install_packages ca-certificates python3 gpg gpg-agent
trust_extra_certificates
# Each build has a path of its own: a cache between it and a node never gives what another build held.
root=/srv/www/$(od -An -N4 -tx1 /dev/urandom | tr -d ' ')
mkdir -p "$root"
case " $PARTS " in *" salt "*) install_packages python3-venv gcc libc6-dev python3-dev debhelper bash-completion ;; esac
# The index of testing expires after a week, and a mirror may be an older snapshot. Its signature is still checked.
for suite in trixie testing; do
    [ $suite = "$RELEASE" ] || echo "deb [check-valid-until=no] $MIRROR $suite main"
done > /etc/apt/sources.list.d/newer.list
echo "APT::Default-Release \"/^$RELEASE/\";" > /etc/apt/apt.conf.d/default-release
export MAMBA_ROOT_PREFIX=/tmp/mamba
apt-get update -q
for part in $PARTS; do
    python3 "$here/vendor_$part.py" "$RELEASE" "$root/$part"
done
rm -rf "$MAMBA_ROOT_PREFIX"
clean_up
