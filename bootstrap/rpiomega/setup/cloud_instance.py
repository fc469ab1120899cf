"""The first boot of a cloud instance, and the first SSH connection to it.

Any process on an instance can read its user data. So the only secret in it is a one-time SSH host key, which
authenticates the first connection and is replaced over that connection.
"""

from __future__ import annotations

import shlex
import subprocess
import tempfile
import time
from pathlib import Path

from omega.system.polling import until
from rpiomega.errors import NodeError
from rpiomega.remote import known_hosts
from rpiomega.remote.bulk import Row
from rpiomega.remote.cloud.driver import Instance, InstanceSpec
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, SshError
from rpiomega.setup import prepare
from rpiomega.site import Site

BOOT_TIMEOUT = 600.0  # seconds
PAUSE = 3.0  # seconds between logins; sshd blocks clients that fail too often
SSHD_PORT_FILE = "/etc/ssh/sshd_config.d/20-rpiomega-port.conf"

# A shell script, because Google's Debian images have no cloud-init. Google runs it at every boot.
SCRIPT = """\
#!/bin/sh
set -eu
done=/var/lib/misc/rpiomega-first-boot
[ ! -e $done ] || exit 0
{lifetime}
user={user}
id "$user" >/dev/null 2>&1 || useradd --create-home --shell /bin/bash --password '*' "$user"
echo "$user ALL=(ALL) NOPASSWD: ALL" | install -m 440 /dev/stdin /etc/sudoers.d/010_rpiomega
home=$(getent passwd "$user" | cut -d: -f6)
install -d -m 700 -o "$user" "$home/.ssh"
printf '%s\\n' {keys} | install -m 600 -o "$user" /dev/stdin "$home/.ssh/authorized_keys"

echo 'Port {port}' > {port_file}
rm -f /etc/ssh/ssh_host_*
printf '%s' {private_key} | install -m 600 /dev/stdin /etc/ssh/ssh_host_ed25519_key
echo {public_key} > /etc/ssh/ssh_host_ed25519_key.pub
install -D /dev/null $done
systemctl restart ssh
"""
# EC2 has no limit on an instance's life, but terminates one that powers itself off. The timer also fires at each boot,
# in case the instance was down at that time. This comes first, so that it holds even if the rest of the script fails.
LIFETIME = """
cat > /etc/systemd/system/instance-lifetime.service <<'END'
[Service]
Type=oneshot
ExecStart=/bin/sh -c '[ "$$(date +%%s)" -lt {expires} ] || systemctl poweroff'
END
cat > /etc/systemd/system/instance-lifetime.timer <<'END'
[Timer]
OnActiveSec=0
OnCalendar={date} UTC
AccuracySec=1s
[Install]
WantedBy=timers.target
END
systemctl enable --now instance-lifetime.timer
"""


def spec(site: Site, name: str, keys: list[str]) -> InstanceSpec:
    """Return a new instance of a cloud node, whose lifetime begins now. `keys`: the admin's public SSH keys."""
    cloud = site.cloud_nodes[name]
    expires = int(time.time()) + cloud.lifetime_seconds if cloud.lifetime_seconds else 0
    date = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(expires))
    private_key, public_key = _host_key()
    script = SCRIPT.format(
        lifetime=LIFETIME.format(expires=expires, date=date) if expires and cloud.provider == "aws" else "",
        user=site.users.admin,
        keys=shlex.join(keys),
        port=site.users.port,
        port_file=SSHD_PORT_FILE,
        private_key=shlex.quote(private_key),
        public_key=shlex.quote(public_key),
    )
    return InstanceSpec(name, cloud, expires, site.users.port, script, public_key)


def _host_key() -> tuple[str, str]:
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
        path = Path(folder, "key")
        command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(path)]
        subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=60)
        return path.read_text(), path.with_suffix(".pub").read_text().strip()


def first_contact(pool: Pool, instance: Instance, row: Row, is_new: bool) -> None:
    """Wait for SSH with the instance's one-time host key pinned, and replace that key. Idempotent.

    :param is_new: this run has created the instance, so a key in known_hosts is that of its address's previous user
    :raises NodeError: the instance does not accept the login in time
    """
    remote = pool.remote([instance.address], row.log)
    if is_new or not known_hosts.stored(remote):
        known_hosts.replace(remote, [instance.host_key])
    one_time = tuple(instance.host_key.split()) in known_hosts.stored(remote)
    row.start("first boot")
    late = NodeError(
        f"no SSH login at {instance.address} within {BOOT_TIMEOUT:.0f} s",
        f"see its console output at the provider, or start over: rpiomega cloud down {instance.node}",
    )
    # Until the script has run, sshd presents the image's own host key.
    until(
        lambda: remote.connect(0),
        BOOT_TIMEOUT if one_time else 0,
        "SSH",
        retry_on=SshError,
        pause=PAUSE,
        failure=late if one_time else lambda timeout: timeout.error,
        sleep=pool.rest,
        extend=False,
        report=lambda text: row.event({"event": "waiting", "text": text}),
    )
    if one_time:
        prepare.renew(Node(remote, row.event), {"host_keys": "the instance's user data"}, force=True)
