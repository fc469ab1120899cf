"""A stand-in for a USB disk: an ext4 image that one virtual Pi at a time mounts. It outlasts the nodes' cards."""

from __future__ import annotations

from rpiomega_lab import engine, pi
from rpiomega_lab.state import Lab

MOUNT_POINT = "/mnt/usb"
IMAGE = f"{pi.USB_PORT}/disk.img"
SIZE = "6G"  # sparse
FORMAT_ONCE = f"[ -e {IMAGE} ] || mkfs.ext4 -q -m 0 {IMAGE} {SIZE}"
EXT4_IOC_SHUTDOWN = 0x8004587D  # include/uapi/linux/ext4.h
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


def attach(lab: Lab, node: str) -> None:
    """Mount the disk on a node, also at its later boots. The first call formats it. Raise LabError.

    No other node may have the disk: `detach` it first.
    """
    script = f"""
        set -e
        {FORMAT_ONCE}
        grep -qs {IMAGE} /etc/fstab || echo '{IMAGE} {MOUNT_POINT} ext4 loop,noatime,nofail 0 0' >> /etc/fstab
        mkdir -p {MOUNT_POINT}
        mountpoint -q {MOUNT_POINT} || mount {MOUNT_POINT}
    """
    engine.run(pi.find(engine.connect(), lab, node), script)


def plug_in(lab: Lab, node: str) -> None:
    """Give a node the disk without mounting it, until its next boot. Raise LabError.

    A loop device has no bus, so a wrapper of lsblk shows this one as a USB disk, and hides the host's disks.
    """
    script = f"""
        set -e
        {FORMAT_ONCE}
        device=$(losetup --find --show {IMAGE})
        # The kernel frees a detached device once nobody has it open: here, when the node ends.
        systemd-run --quiet --service-type=exec --property=StandardInput=file:$device sleep infinity
        losetup --detach $device
        cat > /usr/local/bin/lsblk <<END
#!/bin/sh
/usr/bin/lsblk "\\$@" $device | sed 's/"tran": *null/"tran": "usb"/'
END
        chmod +x /usr/local/bin/lsblk
    """
    engine.run(pi.find(engine.connect(), lab, node), script)


def detach(lab: Lab, node: str) -> None:
    """Take the disk from a node, even while it is in use. Its empty mount point stays. Raise LabError."""
    script = f"""
        set -e
        sed -i '\\#{IMAGE}#d' /etc/fstab
        ! mountpoint -q {MOUNT_POINT} || umount --lazy {MOUNT_POINT}
    """
    engine.run(pi.find(engine.connect(), lab, node), script)


def failure_script(mount_point: str) -> str:
    """Return a shell script after which an ext4 file system fails each access, as if its disk had been unplugged."""
    flags = f"struct.pack('I', {EXT4_GOING_FLAGS_NOLOGFLUSH})"
    call = f"fcntl.ioctl(os.open('{mount_point}', os.O_RDONLY), {EXT4_IOC_SHUTDOWN}, {flags})"
    return f'mountpoint -q {mount_point} && python3 -c "import fcntl, os, struct; {call}"'
