#!/bin/sh
# Runs once in a container of QEMU's image, with a card's root file system in /card: adds Debian's kernel to the card.
# The kernel is unpacked, not installed: under emulation, its package scripts take many minutes.
set -eu
here=$(dirname "$0")
install -m 755 "$here/machine-init" /usr/local/sbin/machine-init
cd /card

# Docker binds these files in a container, so they are empty in its export.
echo raspberrypi > etc/hostname
printf '127.0.0.1\tlocalhost\n::1\t\tlocalhost ip6-localhost ip6-loopback\n\n127.0.1.1\traspberrypi\n' > etc/hosts
cp -a --parents /usr/local/share/ca-certificates /etc/ssl/certs .

dpkg-deb --fsys-tarfile lab/linux-image-*.deb | tar -x --keep-directory-symlink --exclude=./usr/share \
    --exclude='*/kernel/sound' --exclude='*/drivers/gpu' --exclude='*/drivers/media' --exclude='*/net/wireless'
rm -rf lab .dockerenv usr/sbin/policy-rc.d
version=$(ls usr/lib/modules)
depmod --basedir /card "$version"
mv boot/vmlinuz-* boot/firmware/kernel.img

# An initramfs that only mounts the root partition. Debian's kernel has the drivers as modules.
initramfs=$(mktemp -d)
mkdir "$initramfs/dev" "$initramfs/root" "$initramfs/modules"
cp "$(PATH=usr/bin:bin command -v busybox)" "$initramfs"
number=10
for module in $(modprobe --dirname /card --set-version "$version" --show-depends --all virtio_pci virtio_blk ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
    number=$((number + 1))
    xz --decompress --stdout --force "$module" > "$initramfs/modules/$number.ko"
done
install -m 755 /dev/stdin "$initramfs/init" <<'INIT'
#!/busybox sh
/busybox mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t ext4 -o ro /dev/vda2 /root
exec /busybox switch_root /root /lib/systemd/systemd
INIT
(cd "$initramfs" && find . | cpio --quiet --create --format=newc) > boot/firmware/initramfs
rm -rf "$initramfs"
