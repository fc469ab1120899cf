#!/bin/sh
# Runs once in a container of the Debian base: QEMU, the tools that write a card, and the lab's time server.
set -eu
here=$(dirname "$0")
. "$here/common.sh"

install_packages qemu-system-arm qemu-system-x86 iproute2 openssh-client e2fsprogs fdisk mtools kmod \
    cpio xz-utils chrony ca-certificates python3
trust_extra_certificates
clean_up
