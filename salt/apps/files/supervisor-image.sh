#!/bin/sh
# Managed by Salt, salt/apps/init.sls.
#
# supervisor-image NAME: builds the image of the apps' supervisors, unless this node has it. No registry has this image,
# and `docker system prune --all` removes it from a node that runs no app, such as a standby.
set -eu
image=$1

exec 9>/run/rpiomega-supervisor-image.lock
flock 9
if docker image inspect "$image" >/dev/null 2>&1; then
    exit 0
fi

root=$(mktemp -d)
trap 'rm -r "$root"' EXIT
chmod 755 "$root"
for folder in bin lib lib64 sbin usr; do
    ln -s "/host/$folder" "$root/$folder"
done
tar -c -C "$root" . | docker import - "$image" >/dev/null
sync  # Docker does not, and a power cut would leave a broken image
echo "changed=yes comment='Created $image'"  # the format of Salt's stateful commands
