#!/bin/sh
# Gets a Debian or Ubuntu machine ready for `make demo` and `make test`: packages, .venv, a Docker daemon.
#
#   sh bootstrap/workstation.sh lab|test     installs what is missing (as root), or lists it (as another user)
#   sh bootstrap/workstation.sh cloudlab     as `lab`, and the cloud providers' SDKs and stand-ins
#   sh bootstrap/workstation.sh vm           as `test`, and an emulator that builds images of another architecture
#   sh bootstrap/workstation.sh bench        what `lab` installs, and .venv-bench with Ansible
#   sh bootstrap/workstation.sh screenshots  what `lab` installs, Chromium, and .venv-screenshots with termtosvg
#   sh bootstrap/workstation.sh lock         only .venv, which has uv
#   sh bootstrap/workstation.sh stop         stops the Docker daemon, if it was this script that started it
set -eu
cd "$(dirname "$0")/.."
python_version=$(cat .python-version)
pidfile=/run/rpiomega-dockerd.pid
log=/var/log/rpiomega-dockerd.log
# Debian's PATH for users lacks these folders, and iptables is only there.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
export PATH

say() { echo "workstation: $*" >&2; }
have() { command -v "$1" >/dev/null 2>&1; }
docker_answers() { .venv/bin/python -c 'import docker; docker.from_env(version="auto").ping()' 2>/dev/null; }
# The lab builds an arm64 card in containers, whose programs the kernel passes to QEMU (binfmt_misc).
emulator_registered() { [ "$(uname -m)" = aarch64 ] || [ -e /proc/sys/fs/binfmt_misc/qemu-aarch64 ]; }

# quietly TITLE COMMAND...: prints the title, and a dot every few seconds. Prints the command's output only if it fails.
quietly() {
    printf 'workstation: %s ' "$1" >&2
    shift
    output=$(mktemp)
    started=$(date +%s)
    # A background job ignores Ctrl-C, so it checks that this script still runs.
    while sleep 3 2>/dev/null && kill -0 $$ 2>/dev/null; do printf . >&2; done >/dev/null &
    dots=$!
    status=0
    "$@" >"$output" 2>&1 || status=$?
    kill $dots
    if [ $status != 0 ]; then
        echo " FAILED" >&2
        tail -n 20 "$output" | sed -E 's|://[^/@ ]+@|://[hidden]@|g; s/^/  | /' >&2
        say "full output: $output. Fix the cause, then run the same command again: it continues here."
        exit 1
    fi
    echo " $(($(date +%s) - started)) s" >&2
    rm -f "$output"
}

missing_packages() {
    python3 -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv
    [ "$1" != lock ] || return 0
    have ssh || echo openssh-client
    have ip || echo iproute2
    have iptables || echo iptables
    have mmdebstrap || echo mmdebstrap
    # For mmdebstrap: Ubuntu lacks Debian's keys, and other users than root need a user namespace.
    [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || ! have apt-get || echo debian-archive-keyring
    [ "$(id -u)" = 0 ] || have newuidmap || echo uidmap
    [ -n "${DOCKER_HOST:-}" ] || [ -S /run/docker.sock ] || have dockerd || echo docker.io
    [ -e /etc/ssl/certs/ca-certificates.crt ] || echo ca-certificates
    if [ "$1" = vm ]; then
        [ -e /usr/lib/binfmt.d/qemu-aarch64.conf ] || emulator_registered || echo qemu-user-static
        have arch-test || echo arch-test
    fi
    if [ "$1" = screenshots ]; then
        have chromium || have chromium-browser || echo chromium
        [ -d /usr/share/fonts/opentype/inter ] || echo fonts-inter
    fi
    if [ "$1" = test ]; then
        have age || echo age
        have git || echo git
        [ -x /usr/sbin/sshd ] || echo openssh-server
        have gpg || echo gnupg
        [ -d /usr/share/extrepo/offline-data ] || echo extrepo-offline-data
        have growpart || echo cloud-guest-utils
        have sfdisk || echo fdisk
        have mkfs.ext4 || echo e2fsprogs
        have mkfs.btrfs || echo btrfs-progs
        have mkfs.xfs || echo xfsprogs
        have netplan || echo netplan.io
        have dockerd || echo docker.io
        # The tests start a systemd of their own, also on a machine that does not run systemd.
        [ -x /usr/lib/systemd/systemd ] || [ -x /lib/systemd/systemd ] || echo systemd
        [ -x /usr/sbin/haproxy ] || echo haproxy
        have nft || echo nftables
        have curl || echo curl
        have rsync || echo rsync
        have bwrap || echo bubblewrap
        have chromium || have chromium-browser || echo chromium
        have certutil || echo libnss3-tools
        have testparm || echo samba-common-bin
        have sqlite3 || echo sqlite3
        have gcc || echo gcc libc6-dev
        python3 -c 'import sysconfig, os, sys; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))' ||
            echo python3-dev
    fi
}

# Runs apt-get without questions; configuration files that were edited on this machine are kept.
apt_get() {
    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0 \
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@" </dev/null
}

install_packages() {
    missing=$(missing_packages "$1" | sort -u | tr '\n' ' ')
    [ -n "$missing" ] || return 0
    if [ "$(id -u)" != 0 ]; then
        say "missing: $missing- as root: apt-get install --no-install-recommends $missing"
        exit 1
    fi
    have apt-get || { say "missing: $missing- install them with this system's package manager"; exit 1; }
    quietly "updating the package lists" apt_get update
    # shellcheck disable=SC2086
    quietly "installing ${missing% }" apt_get install -y --no-install-recommends $missing
}

# Since trixie the docker command is a package of its own; tests, test-kitchen and people use it, the lab does not.
install_docker_command() {
    if ! have docker; then
        if [ "$(id -u)" != 0 ] || ! have apt-get; then
            [ "$1" = lab ] && return 0
            say "missing: the docker command (docker-cli or docker.io)"
            exit 1
        fi
        quietly "installing docker-cli" apt_get install -y --no-install-recommends docker-cli
    fi
}

# unpack_program VENV PROGRAM PACKAGE...: unpacks the first package that apt knows into the venv, and links its program.
# Installing the package would start a daemon that listens on all addresses.
unpack_program() {
    link=$1/bin/$2 program=$2 files=$1/packages/$2
    mkdir -p "$files"
    shift 2
    if [ -x "$link" ] || have "$program"; then return 0; fi
    have apt-get || { say "missing: $program - install it with this system's package manager"; exit 1; }
    [ "$(id -u)" != 0 ] || quietly "updating the package lists" apt_get update
    say "unpacking $program"
    download=$(mktemp -d)
    for package; do
        if (cd "$download" && apt-get download -qq "$package" 2>/dev/null); then break; fi
    done
    dpkg-deb --extract "$download"/*.deb "$files" 2>/dev/null && ln -sf "../packages/$program/usr/bin/$program" "$link"
    rm -rf "$download"
    [ -x "$link" ] || { say "cannot download $program from $*: run apt-get update as root"; exit 1; }
}

# Debian 12 has promtool in the package prometheus, Debian 13 in a package of its own.
unpack_alert_programs() {
    unpack_program "$1" promtool promtool prometheus
    unpack_program "$1" prometheus-alertmanager prometheus-alertmanager
}

# `rpiomega deploy` reads its files with Compose 2 or newer: conda-forge has the current one. Debian 12 has only
# Compose 1, so the fallback is that of Debian 13, which apt downloads and verifies with a package index of its own.
unpack_compose() {
    if [ -x "$1/bin/docker-compose" ] || docker compose version >/dev/null 2>&1; then return 0; fi
    if have micromamba; then
        quietly "installing docker-compose from conda-forge" micromamba create --yes --no-deps --channel conda-forge \
            --prefix "$PWD/$1/packages/compose" docker-compose
        ln -sf ../packages/compose/bin/docker-compose "$1/bin/"
        return 0
    fi
    keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    [ -e $keyring ] || { say "missing: Docker Compose - on Ubuntu: apt-get install docker-compose-v2"; exit 1; }
    say "unpacking docker-compose"
    download=$(mktemp -d)
    mirror=${RPIOMEGA_DEBIAN_MIRROR:-http://deb.debian.org/debian}
    mkdir "$download/sources" "$download/lists"
    echo "deb [signed-by=$keyring] $mirror trixie main" > "$download/sources/trixie.list"
    (
        cd "$download"
        set -- -qq -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts="$download/sources" -o Dir::State::Lists="$download/lists" \
            -o Dir::Cache="$download" -o Dir::State::Status=/dev/null -o APT::Sandbox::User="$(id -un)"
        apt-get "$@" update && apt-get "$@" download docker-compose && dpkg-deb --extract ./*.deb files
    ) >/dev/null && cp "$download/files/usr/libexec/docker/cli-plugins/docker-compose" "$1/bin/"
    rm -rf "$download"
    [ -x "$1/bin/docker-compose" ] || { say "cannot download docker-compose: install Docker Compose"; exit 1; }
}

# systemd-binfmt does this at boot, but not every machine runs systemd.
register_emulator() {
    emulator_registered && return 0
    [ "$(id -u)" = 0 ] || { say "qemu-aarch64 is not registered: sudo systemctl restart systemd-binfmt"; exit 1; }
    mountpoint -q /proc/sys/fs/binfmt_misc || mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    emulator_registered || grep '^:' /usr/lib/binfmt.d/qemu-aarch64.conf > /proc/sys/fs/binfmt_misc/register
}

check_owner() {
    others=
    for path in .venv .lab *.egg-info; do
        [ ! -e "$path" ] || [ -w "$path" ] || others="$others $path"
    done
    [ -z "$others" ] || {
        say "in $PWD$others cannot be written by $(id -un): sudo chown -R $(id -un)$others"
        exit 1
    }
}

# install_extra FOLDER EXTRA: with uv, because pip needs minutes to resolve the packages of the tests.
install_extra() {
    "$1/bin/pip" install --disable-pip-version-check --no-input 'uv >= 0.14, < 0.15' || return
    # uv does not read pip's settings.
    index=${PIP_INDEX_URL:-$("$1/bin/pip" config get global.index-url 2>/dev/null)}
    [ -z "$index" ] || export UV_DEFAULT_INDEX="$index"
    export UV_COMPILE_BYTECODE="${UV_COMPILE_BYTECODE:-true}"
    "$1/bin/uv" pip install --python "$1/bin/python" --editable ".[$2]"
}

is_new_enough() { "$1" -c "import sys; sys.exit(sys.version_info < (${python_version%.*}, ${python_version#*.}))" 2>/dev/null; }

# Debian's Python is older than the workstation's, which then comes from conda-forge, like the lab's Traefik.
install_python() {
    rm -rf .venv-python
    python3 -m venv .venv-python/installer || return
    .venv-python/installer/bin/pip install --disable-pip-version-check --no-input 'py-rattler >= 0.30, < 0.31' || return
    .venv-python/installer/bin/python - "python=$python_version" "$PWD/.venv-python" <<'END'
import asyncio, pathlib, sys, rattler

async def install(spec, folder):
    gateway = rattler.Gateway(cache_dir=folder / "index")
    system = rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], [spec], gateway=gateway, virtual_packages=system)
    await rattler.install(records, folder / "env", cache_dir=folder / "packages", show_progress=False)

asyncio.run(install(sys.argv[1], pathlib.Path(sys.argv[2])))
END
}

# create_venv FOLDER
create_venv() {
    python=python3
    is_new_enough $python || python=.venv-python/env/bin/python3
    is_new_enough $python || quietly "installing Python $python_version in .venv-python" install_python
    $python -m venv --clear "$1"
}

# make_venv FOLDER EXTRA
make_venv() {
    stamp=$1/.rpiomega-$2
    want=$(cat setup.cfg setup.py pyproject.toml | cksum)
    # A venv that is incomplete, moved or copied from another checkout fails, or runs that one's code.
    if ! is_new_enough "$1/bin/python" || ! "$1/bin/pip" --version 2>/dev/null | grep -qF " from $(pwd -P)/$1/"; then
        create_venv "$1"
    fi
    [ "$(cat "$stamp" 2>/dev/null)" = "$want" ] && return 0
    quietly "installing the Python packages for \`$2\` in $1" install_extra "$1" "$2"
    echo "$want" > "$stamp"
}

# Tests mount disk images. In a container, /dev has no loop devices, and the kernel adds none (devices.txt: block 7).
create_loop_devices() {
    [ "$(id -u)" = 0 ] && [ ! -e /dev/loop-control ] || return 0
    mknod /dev/loop-control c 10 237 || return 0
    for number in $(seq 0 63); do [ -e "/dev/loop$number" ] || mknod "/dev/loop$number" b 7 "$number"; done
}

start_docker() {
    docker_answers && return 0
    if [ "$(id -u)" != 0 ]; then
        say "no Docker daemon answers user $(id -un): start it, or: sudo usermod -aG docker $(id -un), and log in again"
        exit 1
    fi
    if [ -d /run/systemd/system ]; then
        systemctl enable --now docker
    else
        say "starting dockerd (log: $log)"
        rm -f /run/docker.pid
        setsid dockerd >"$log" 2>&1 </dev/null &
        echo $! > "$pidfile"
    fi
    tries=120
    until docker_answers; do
        tries=$((tries - 1))
        if [ $tries = 0 ] || { [ -e "$pidfile" ] && ! kill -0 "$(cat "$pidfile")" 2>/dev/null; }; then
            [ -e "$pidfile" ] || { say "dockerd does not come up: see journalctl -u docker"; exit 1; }
            say "dockerd does not come up; the last it said: $(grep -E 'level=(error|fatal)|failed' "$log" | tail -n 1)"
            exit 1
        fi
        sleep 0.5
    done
}

# Prints the names of running containers, without the lab's download cache, which keeps running.
others() {
    .venv/bin/python -c 'import docker
found = docker.from_env(version="auto").containers.list(ignore_removed=True)
print(*(one.name for one in found if one.name != "rpiomega-cache"))' 2>/dev/null
}

stop_docker() {
    [ -e "$pidfile" ] || return 0
    left=$(others) || left=
    [ -z "$left" ] || { say "dockerd goes on for $left"; return 0; }
    pid=$(cat "$pidfile")
    if [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = dockerd ]; then
        say "stopping dockerd"
        kill "$pid"
        tries=60
        while kill -0 "$pid" 2>/dev/null && [ $tries -gt 0 ]; do tries=$((tries - 1)); sleep 0.5; done
    fi
    rm -f "$pidfile"
}

case ${1:-} in
    lab | test)
        check_owner
        install_packages "$1"
        install_docker_command "$1"
        make_venv .venv "$1"
        unpack_compose .venv
        [ "$1" = lab ] || unpack_alert_programs .venv
        [ "$1" = lab ] || create_loop_devices
        start_docker
        ;;
    cloudlab)
        sh bootstrap/workstation.sh lab
        make_venv .venv cloudlab
        ;;
    vm)
        sh bootstrap/workstation.sh test
        install_packages vm
        register_emulator
        ;;
    bench)
        sh bootstrap/workstation.sh lab
        # Compiling all of Ansible's collections takes minutes, and the playbook uses one of them.
        export UV_COMPILE_BYTECODE=false
        make_venv .venv-bench bench
        unpack_compose .venv-bench
        ;;
    screenshots)
        sh bootstrap/workstation.sh lab
        install_packages screenshots
        make_venv .venv-screenshots screenshots
        unpack_compose .venv-screenshots
        ;;
    lock)
        install_packages lock
        make_venv .venv lab
        ;;
    stop) stop_docker ;;
    *) sed -n '2,/^set /{/^#/p;}' "$0"; exit 2 ;;
esac
