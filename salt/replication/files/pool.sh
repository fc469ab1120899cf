#!/bin/sh
# Managed by Salt, salt/replication/init.sls.
#
# pool.sh [SIZE]: mounts the pool of the replicated apps; with a size, first creates or grows it.
# It is not in /etc/fstab, whose file systems the weekly fstrim would make sparse.
set -eu
image=/srv/rpiomega-data/rpiomega.pool pool=/srv/rpiomega-pool
exec 9>/run/rpiomega-pool.lock
flock 9

refuse() {
    echo "replication.size: $*" >&2
    exit 1
}

# tune FILE VALUE: the pool also works without a setting that the kernel lacks or refuses.
tune() {
    (echo "$2" >"$1") 2>/dev/null || true
}

# Allocates all of the image: a sparse one on a full card turns read-only.
allocate() {
    free=$(df --block-size=1 --output=avail "${image%/*}/" | tail -n 1)
    [ $((size - current + 500000000)) -le "$free" ] ||
        refuse "$(hostname) has only $(numfmt --to=iec "$free") free, and keeps 500 MB: choose less, or set its app_data"
    fallocate --length "$size" "$1"
}

if [ $# = 1 ]; then
    size=$(numfmt --from=iec "$1") current=$(stat --format %s $image 2>/dev/null || echo 0)
    grep -qw btrfs /proc/filesystems || modprobe btrfs ||
        refuse "the kernel of $(hostname) has no btrfs: reboot if it was updated, or install another kernel"
    [ "$size" -ge "$current" ] || refuse "a pool cannot shrink: set at least $(numfmt --to=iec "$current")"
    mkdir -p "${image%/*}" $pool
    if [ "$current" = 0 ]; then
        rm -f $image.new
        (umask 077 && allocate $image.new)
        # Small nodes and a single copy of the metadata halve the writes. A Pi 5 would choose 16K sectors.
        mkfs.btrfs --quiet --nodiscard --metadata single --nodesize 4096 --sectorsize 4096 $image.new >&2
        sync $image.new && mv $image.new $image && sync "${image%/*}/"
    elif [ "$size" != "$current" ]; then
        allocate $image
    fi
fi

if ! mountpoint --quiet $pool; then
    mount -t btrfs -o loop,noatime,nodiscard $image $pool
    chmod 700 $pool
    # Otherwise all data is in the page cache twice. Not every file system supports it.
    losetup --direct-io=on "$(findmnt --noheadings --output SOURCE $pool)" 2>/dev/null || true
fi

# Each snapshot of any app waits several times for the device's queue, which one upload would fill with 160 MB.
device=$(findmnt --noheadings --output SOURCE $pool)
tune "/sys/block/${device##*/}/queue/nr_requests" 16
tune "/sys/block/${device##*/}/queue/max_sectors_kb" 128
# It also waits for its own app's cached writes. Since Linux 6.2 (Documentation/ABI/testing/sysfs-class-bdi):
cache=/sys/fs/btrfs/$(blkid --probe --match-tag UUID --output value $image)/bdi
tune "$cache/max_bytes" 16000000
tune "$cache/strict_limit" 1

if [ $# = 1 ] && [ "$size" != "$current" ]; then
    losetup --set-capacity "$device"
    btrfs --quiet filesystem resize max $pool >&2
    echo "changed=yes comment='The pool has $1'"
fi
