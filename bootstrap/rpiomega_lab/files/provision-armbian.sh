#!/bin/sh
# Runs once in a container of the virtual Pi's image, and turns it into a STAND-IN for Armbian on an ODROID-C2.
# Environment: STACK, `armbian` (minimal image) or `armbian-nm` (full image).
#
# Nothing here is Armbian's code. Each section imitates the stock files that it names, as of armbian/build 82a0c923
# (August 2026); "bsp" is packages/bsp/common. The board is in the state after the first-login wizard, with the user
# `pi` and passwordless sudo. Not imitated: kernel, U-Boot, zram, the resize at first boot, and the wizard itself.
set -eu
here=$(dirname "$0")
. "$here/common.sh"
. /etc/os-release
export DEBIAN_FRONTEND=noninteractive

# write PATH [MODE]: create a file from standard input.
write() {
    install -D -m "${2:-644}" /dev/stdin "$1"
}

# --- remove what only Raspberry Pi OS has ---------------------------------------------------------------------
dpkg --purge cloud-init avahi-daemon libnss-mdns
rm -rf /boot/firmware /etc/cloud /etc/systemd/journald.conf.d/lab.conf /etc/NetworkManager/system-connections/*

# --- network and time: extensions/network ---------------------------------------------------------------------
if [ "$STACK" = armbian ]; then
    dpkg --purge network-manager
    install_packages netplan.io systemd-resolved fake-hwclock
    systemctl enable --quiet systemd-networkd.service
    {
        printf 'network:\n  version: 2\n  renderer: networkd\n  ethernets:\n'
        for ports in 'eth:e*' 'lan:lan*' 'wan:wan*'; do
            printf '    all-%s-interfaces:\n      match:\n        name: "%s"\n' "${ports%:*}" "${ports#*:}"
            printf '      dhcp4: yes\n      dhcp6: yes\n      ipv6-privacy: yes\n'
        done
    } | write /etc/netplan/10-dhcp-all-interfaces.yaml 600
    # The first boot of an Amlogic board adds a second definition of the port (bsp: armbian-common, set_fixed_mac).
    # networkd never uses it, because the file of all-eth-interfaces sorts first.
    printf 'network:\n  version: 2\n  ethernets:\n    eth0:\n      macaddress: 02:00:00:00:0c:02\n' |
        write /etc/netplan/20-eth-fixed-mac.yaml 600
    wait_online='/lib/systemd/systemd-networkd-wait-online --any'
    printf '[Service]\nExecStart=\nExecStart=%s --timeout=20\n' "$wait_online" |
        write /etc/systemd/system/systemd-networkd-wait-online.service.d/armbian.conf
    printf '[Service]\nExecStartPre=\nExecStartPre=%s --timeout=60\n' "$wait_online" |
        write /etc/systemd/system/apt-daily-upgrade.service.d/armbian.conf
else
    install_packages netplan.io systemd-resolved fake-hwclock chrony unattended-upgrades
    systemctl disable --quiet NetworkManager-wait-online.service
    printf 'network:\n  version: 2\n  renderer: NetworkManager\n' |
        write /etc/netplan/00-default-use-network-manager.yaml 600
    # Lab only: NetworkManager creates its automatic DHCP profile for a real port, but not for a veth device.
    printf '[connection]\nid=Wired connection 1\ntype=ethernet\ninterface-name=eth0\nautoconnect-priority=-999\n' |
        write '/usr/lib/NetworkManager/system-connections/Wired connection 1.nmconnection' 600
fi
systemctl enable --quiet systemd-resolved.service
echo 'L+ /etc/resolv.conf - - - - /run/systemd/resolve/stub-resolv.conf' | write /etc/tmpfiles.d/lab-resolv.conf
systemctl mask --quiet fake-hwclock.service fake-hwclock-load.service # lab only: it would set the host's clock

# --- identity, boot and SSH: lib/functions/{bsp,rootfs}, artifact-armbian-base-files.sh, config/bootenv -------
sed -i "s/^PRETTY_NAME=.*/PRETTY_NAME=\"Armbian stand-in $VERSION_CODENAME\"/" /usr/lib/os-release
write /etc/armbian-release <<'RELEASE'
BOARD=odroidc2
BOARD_NAME="Odroid C2 (stand-in)"
BOARDFAMILY=meson-gxbb
LINUXFAMILY=meson64
BRANCH=current
RELEASE
printf 'verbosity=1\nconsole=both\noverlay_prefix=meson\nrootfstype=ext4\n' | write /boot/armbianEnv.txt
sed -i 's/^#\?PermitRootLogin .*/PermitRootLogin yes/' /etc/ssh/sshd_config
printf 'ENABLED=true\n# SWAP=false\n' | write /etc/default/armbian-zram-config

# --- /var/log in memory: bsp armbian-ramlog, armbian-truncate-logs --------------------------------------------
printf 'ENABLED=true\nSIZE=50M\n' | write /etc/default/armbian-ramlog
write /usr/lib/armbian/armbian-ramlog 755 <<'RAMLOG'
#!/bin/sh -e
. /etc/default/armbian-ramlog
[ "$ENABLED" = true ] || exit 0
copy() { tar -C "$1" --exclude=./journal -c . | tar -C "$2" -x; }
if [ "$1" = start ]; then
    mkdir -p /var/log.hdd
    mount --bind --make-private /var/log /var/log.hdd
    mount -t tmpfs -o "nosuid,noexec,nodev,mode=755,size=$SIZE" armbian-ramlog /var/log
    copy /var/log.hdd /var/log
    ln -s /var/log.hdd/journal /var/log/journal
else
    copy /var/log /var/log.hdd
    umount --lazy /var/log /var/log.hdd
fi
RAMLOG
write /usr/lib/systemd/system/armbian-ramlog.service <<'UNIT'
[Unit]
Description=Stand-in for Armbian's /var/log in memory
DefaultDependencies=no
Before=systemd-journald.service sysinit.target shutdown.target
Conflicts=shutdown.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/lib/armbian/armbian-ramlog start
ExecStop=/usr/lib/armbian/armbian-ramlog stop
StandardOutput=null
[Install]
WantedBy=sysinit.target
UNIT
write /usr/lib/systemd/system/armbian-truncate-logs.service <<'UNIT'
[Unit]
Description=Stand-in for the cron job that moves Armbian's journal back to memory
After=systemd-journal-flush.service
ConditionPathIsMountPoint=/var/log.hdd
[Service]
Type=oneshot
ExecStart=journalctl --relinquish-var
[Install]
WantedBy=multi-user.target
UNIT
systemctl enable --quiet armbian-ramlog.service armbian-truncate-logs.service

# --- apt: bsp etc/apt/apt.conf.d, lib/functions/rootfs/distro-specific.sh, tools/repository/repo.sh -----------
write /etc/apt/apt.conf.d/02-armbian-periodic <<'APT'
APT::Periodic { Enable "0"; Update-Package-Lists "21"; Unattended-Upgrade "7"; AutocleanInterval "120"; };
Unattended-Upgrade::Origins-Pattern { "origin=${distro_id},codename=${distro_codename}"; "origin=Armbian"; };
APT
echo 'APT { Install-Recommends "0"; Install-Suggests "0"; };' | write /etc/apt/apt.conf.d/71-armbian-no-recommends
systemctl unmask --quiet apt-daily.timer apt-daily-upgrade.timer
systemctl enable --quiet apt-daily.timer apt-daily-upgrade.timer

# A local repository with Armbian's Release fields. It offers version 2 of two empty packages; version 1 is installed.
repository=/srv/armbian-stand-in
index=main/binary-$(dpkg --print-architecture)/Packages
mkdir -p "$repository/dists/$VERSION_CODENAME/${index%/*}"
cd "$repository"
for package in linux-image-current-meson64 linux-u-boot-odroidc2-current; do
    for version in 1 2; do
        printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: lab\nDescription: stand-in\n' \
            $package $version | write /tmp/package/DEBIAN/control
        dpkg-deb --build /tmp/package "${package}_$version.deb"
    done
    dpkg --install "${package}_1.deb"
    deb=${package}_2.deb
    {
        dpkg-deb --field "$deb"
        printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' "$deb" "$(stat -c %s "$deb")" "$(sha256sum "$deb")"
    } >> "dists/$VERSION_CODENAME/$index"
done
rm -r /tmp/package
cd "dists/$VERSION_CODENAME"
write Release <<RELEASE
Origin: Armbian
Label: Armbian
Suite: $VERSION_CODENAME
Codename: $VERSION_CODENAME
Date: $(date -Ru)
Components: main
SHA256:
 $(sha256sum "$index" | cut -c -64) $(stat -c %s "$index") $index
RELEASE
printf 'Types: deb\nURIs: copy:%s\nSuites: %s\nComponents: main\nTrusted: yes\n' $repository "$VERSION_CODENAME" |
    write /etc/apt/sources.list.d/armbian.sources
clean_up
