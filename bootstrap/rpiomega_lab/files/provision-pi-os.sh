#!/bin/sh
# Runs once in a container of the virtual Pi's image, and turns it into a STAND-IN for Raspberry Pi OS Lite (trixie)
# after its first boot, on a card whose Wi-Fi was filled in in Imager.
set -eu
here=$(dirname "$0")
. "$here/common.sh"

# write PATH [MODE]: create a file from standard input.
write() {
    install -D -m "${2:-644}" /dev/stdin "$1"
}

# --- packages: those of pi-gen's stages 0 to 2 (314262cb, June 2026) that Debian has, and that rpiomega can meet ---
install_packages netplan.io wpasupplicant nftables ethtool net-tools curl rsync psmisc less file unzip \
    build-essential pkg-config python-is-python3 python3-venv fdisk parted dosfstools ntfs-3g
sed -i 's/^#\?publish-workstation=.*/publish-workstation=yes/' /etc/avahi/avahi-daemon.conf

# --- netplan: what cloud-init makes of Imager's settings, and NetworkManager's rewrite of it --------------------
rm '/etc/NetworkManager/system-connections/Wired connection 1.nmconnection'
printf 'network:\n  version: 2\n  renderer: NetworkManager\n' | write /usr/lib/netplan/00-network-manager-all.yaml 600
write /etc/netplan/50-cloud-init.yaml 600 <<'YAML'
network:
  version: 2
  ethernets:
    eth0:
      dhcp4: true
      dhcp6: true
      optional: true
  wifis:
    wlan0:
      dhcp4: true
      optional: true
      regulatory-domain: GB
      access-points:
        home:
          password: not a real password
YAML
install -m 755 "$here/netplan_rewrite.py" /usr/local/sbin/lab-netplan-rewrite
write /usr/lib/systemd/system/NetworkManager.service.d/lab.conf <<'UNIT'
[Service]
ExecStartPre=+/usr/local/sbin/lab-netplan-rewrite
UNIT
lab-netplan-rewrite
rm -rf /run/NetworkManager /run/udev /run/systemd # with the last, systemctl would look for a running systemd

# --- wlan0 ----------------------------------------------------------------------------------------------------
install -m 755 "$here/lab-wlan" /usr/local/sbin/lab-wlan
write /usr/lib/systemd/system/lab-wlan.service <<'UNIT'
[Unit]
Description=Stand-in for Wi-Fi: a second port on the lab's network
DefaultDependencies=no
Before=sysinit.target network-pre.target cloud-init-local.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/sbin/lab-wlan
[Install]
WantedBy=sysinit.target
UNIT
systemctl enable --quiet lab-wlan.service
# To NetworkManager this wlan0 is Ethernet, so Imager's profile stays inactive. The priority keeps eth0's profile away,
# which matches every Ethernet device. The metric is NetworkManager's default for Wi-Fi.
write /usr/lib/NetworkManager/system-connections/lab-wlan0.nmconnection 600 <<'NM'
[connection]
id=Stand-in for Wi-Fi
type=ethernet
interface-name=wlan0
autoconnect-priority=1

[ipv4]
method=auto
route-metric=600

[ipv6]
method=link-local
NM
# netplan tells NetworkManager to manage every Ethernet device. As on a board, that includes Docker's veth devices; only
# those that tests create under other names are exempt.
write /etc/NetworkManager/conf.d/lab.conf <<'NM'
[main]
plugins=keyfile
[device-ports]
match-device=interface-name:eth0,interface-name:wlan0
managed=1
[device-tests]
match-device=driver:veth,except:interface-name:veth*
managed=0
NM
clean_up
