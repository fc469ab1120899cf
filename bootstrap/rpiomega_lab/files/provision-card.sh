#!/bin/sh
# Runs once in a container of the Debian base, of the machine's architecture: the root file system of a card.
# Environment: ARCH; STACK, unless it is NetworkManager. A foreign architecture is emulated here, so all work that
# native programs can do is left to provision-machine.sh.
set -eu
here=$(dirname "$0")
. "$here/common.sh"

rm "$here/host-ca.pem"  # provision-machine.sh adds these certificates
sh "$here/provision-pi.sh"
[ -z "${STACK:-}" ] || sh "$here/provision-stack.sh"

# The build tools that salt/packages installs would take an emulated machine ten minutes.
install_packages udev e2fsprogs fdisk busybox-static build-essential git python3-dev python3-pip python3-venv
cd "$here"
kernel=$(apt-cache depends "linux-image-$ARCH" | awk '$1 == "Depends:" { print $2; exit }')
apt-get -q -o APT::Sandbox::User=root download "$kernel"

# Undo the adaptations to a container.
systemctl unmask --quiet systemd-remount-fs.service modprobe@.service systemd-modules-load.service
rm /usr/lib/systemd/systemd-shutdown /etc/dpkg/dpkg.cfg.d/lab-unsafe-io
dpkg-divert --quiet --local --rename --remove /usr/lib/systemd/systemd-shutdown

# cloud-init would double the time of each emulated boot.
[ ! -d /etc/cloud ] || touch /etc/cloud/cloud-init.disabled
cat > /etc/fstab <<'FSTAB'
PARTUUID=deadbeef-01  /boot/firmware  vfat  defaults          0  0
PARTUUID=deadbeef-02  /               ext4  defaults,noatime  0  1
FSTAB
clean_up
