#!/bin/sh
# use-disk.sh FOLDER TARGET: makes the apps' data folder a link to a directory on a disk. Moves no data.
set -eu
folder=$1 target=$2 existing=$2
while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
if [ "$(findmnt --noheadings --output TARGET --target "$existing" | tail -n 1)" = / ]; then
    echo "app_data $target: no disk is mounted there: mount it (lsblk -f, /etc/fstab), then apply again" >&2
    exit 1
fi
if mountpoint -q /srv/rpiomega-pool; then
    echo "app_data: the pool of the replicated apps is in use; start a maintenance of this node, run as root:" \
        "systemctl stop rpiomega-replication && umount /srv/rpiomega-pool, then apply again" >&2
    exit 1
fi
if [ -n "$(ls -A "$folder/" 2>/dev/null)" ]; then
    echo "app_data: $folder has data, so nothing was changed; start a maintenance of this node, run as root:" \
        "rsync -aHAXS --numeric-ids --mkpath $folder/ $target/ && mv -T $folder $folder.old, then apply again" >&2
    exit 1
fi
mkdir -p "$target"
[ -L "$folder" ] || [ ! -e "$folder" ] || rmdir "$folder"
ln -sfT "$target" "$folder"
