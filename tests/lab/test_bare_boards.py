"""Two virtual Pis before Salt: `scan`, `doctor`, password logins, time zone and locale, and a copied card.

The tests share one lab. Each repairs what it breaks, except for the last, which switches a board off.
"""

import errno
import os
import subprocess
import sys

import commands
import pytest
import yaml

from omega.agent.call import Call
from omega.board.locale import Locale
from omega.board.machineid import read_identity
from omega.board.sources import ConfigureSources
from omega.board.sshd import Sshd
from omega.board.timezone import Timezone
from rpiomega.errors import NodeError
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Settings
from rpiomega.setup import prepare
from rpiomega.site import load
from rpiomega_lab import engine, image, pi, remote

pytestmark = pytest.mark.long
# Each breaks one thing for real on rpiomega-2; `finds` is what the doctor must say of it.
BREAKS = {
    "throttled": ("printf '#!/bin/sh\\necho throttled=0x50005\\n' > /usr/local/bin/vcgencmd", "error"),
    "vxlan": (
        'printf \'#!/bin/sh\\ncase "$*" in *vxlan*) echo Operation not supported; exit 2;; esac\\n'
        'exec /usr/sbin/ip "$@"\\n\' > /usr/local/sbin/ip',
        "error",
    ),
    "read-only": ("", "error"),
    "inodes": ("", "error"),
    "space": (
        "mount -t tmpfs -o size=12m,nr_inodes=3 tmpfs /var/lib/docker && touch /var/lib/docker/1 /var/lib/docker/2"
        " && mount -o remount,ro /var/lib/docker",
        "error",
    ),
    "conflict": ("touch /usr/local/bin/k3s", "warning"),
    "salt-minion": (
        "printf '[Service]\\nExecStart=/bin/sleep 1\\n' > /etc/systemd/system/salt-minion.service && "
        "systemctl daemon-reload",
        "error",
    ),
}
REPAIR = """
umount /var/lib/docker
rm -rf /usr/local/bin/* /usr/local/sbin/ip /etc/systemd/system/salt-minion.service; systemctl daemon-reload
"""
RULES = {
    ("tcp", 7946): ("-j DROP", "dropped"),
    ("tcp", 8301): ("-j REJECT --reject-with tcp-reset", "rejected"),
    ("udp", 8301): ("-j REJECT", "rejected"),
    ("udp", 4789): ("-j DROP", "dropped"),
    ("udp", 7946): ("-j DROP", "dropped"),
}
# Holds the port as the real service would, and answers nobody.
BUSY = (
    "systemd-run -q --unit busy python3 -c 'import socket, time; "
    's = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(("", 7946)); time.sleep(300)\''
)


@pytest.fixture(scope="module")
def lab(make_lab):
    """Two virtual Pis."""
    return make_lab("bare", 2)


@pytest.fixture
def connected(lab):
    """Give a function that connects to a node by its name."""
    # Through an ssh_config with aliases: the keys must be remembered under those as well.
    with Pool(Settings("pi", config=lab.ssh_config)) as pool:

        def connect(node):
            board = pool.remote([node])
            board.connect(10)
            return Node(board)

        yield connect


def root(lab, node, script, check=True):
    """Run a shell script on a node as root, through the container engine: SSH may not get in."""
    return engine.run(pi.find(engine.connect(), lab, node), script, check=check)


def rpiomega(*arguments):
    """Run a command of rpiomega, and return the finished process."""
    command = [sys.executable, "-m", "rpiomega", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=commands.TIMEOUT, check=False)


def scan(lab, *arguments):
    """Run `rpiomega scan --json` on a lab's network; return the boards by address."""
    done = rpiomega("scan", "--json", "--network", lab.subnet, *arguments)
    return {board["address"]: board for board in commands.parsed(done)}


def examine(lab, site=None):
    """Run `rpiomega doctor --json`; return its exit code and report."""
    done = rpiomega("doctor", "--json", "--site", site or lab.site_file)
    return done.returncode, commands.parsed(done)


def severities(report, node="rpiomega-2"):
    """Return check -> severity of what was found on a node."""
    return {found["check"]: found["severity"] for found in report["findings"] if found["node"] == node}


def blocked(report):
    """Return (source node, protocol, port) -> how it is blocked."""
    return {
        (node, probe["protocol"], probe["port"]): probe["result"]
        for node, probes in report["ports"].items()
        for probe in probes
        if probe["result"] != "open"
    }


def ports(lab):
    """Return what was found about ports."""
    return [found for found in examine(lab)[1]["findings"] if found["check"] == "port"]


def test_a_scan_finds_each_board_once_at_its_cables_address(lab, wait):
    has_wlan = (lab.release, lab.stack) == image.PI_OS
    expected = {lab.leased_address(node): [lab.wlan_address(node)] if has_wlan else [] for node in lab.node_names()}

    def both_boards():
        found = scan(lab, "--site", lab.site_file)
        addresses = {address: board["other_addresses"] for address, board in found.items() if board["login"] == "key"}
        return found if addresses == expected and len(found) == 2 else print(found)

    # On a busy machine its own timeouts end what would have come. Neither router nor package cache are found.
    found = wait("both boards and no others, by the key", 90, both_boards)
    assert [board["node"] for board in found.values()] == lab.node_names()
    for board in found.values():
        assert lab.release in board["system"] and board["machine"]
        assert any(name.startswith("raspberrypi") for name in board["names"])


def test_a_scan_finds_boards_without_a_login_by_their_names(lab, wait):
    expected = {lab.leased_address("rpiomega-master"): "key refused", lab.leased_address("rpiomega-2"): "refused"}

    def both_refuse():
        found = scan(lab, "--site", lab.folder / "none.sls", "--user", "nobody")
        states = {address: board["login"] or board["ssh"] for address, board in found.items()}
        return expected.items() <= states.items() or print(states)

    root(lab, "rpiomega-2", "systemctl stop ssh.service")
    try:
        wait("one board to refuse the key, and the other SSH", 60, both_refuse)
    finally:
        root(lab, "rpiomega-2", "systemctl start ssh.service")


def test_two_boards_in_order_pass_in_a_few_seconds(lab, wait):
    def clean():
        code, report = examine(lab)
        errors = [found for found in report["findings"] if found["severity"] == "error"]
        tries = [try_["result"] for node in report["ports"] for try_ in report["ports"][node]]
        return report if (code, errors, set(tries)) == (0, [], {"open"}) else print(code, errors, tries)

    # On a busy machine its own timeouts end what would have come.
    report = wait("two boards in order", 90, clean)
    assert report["seconds"] < 60
    tried = {(node, try_["protocol"], try_["port"], try_["result"]) for node in report["ports"] for try_ in
             report["ports"][node]}  # fmt: skip
    assert ("rpiomega-2", "tcp", 4505, "open") in tried
    assert ("rpiomega-master", "tcp", 4505, "open") not in tried


def test_everything_that_is_broken_is_named(lab):
    for script, _ in BREAKS.values():
        if script:
            root(lab, "rpiomega-2", script)
    root(lab, "rpiomega-2", "chmod 755 /usr/local/bin/* /usr/local/sbin/ip")
    code, report = examine(lab)
    found = severities(report)
    assert {check: found.get(check) for check in BREAKS} == {check: severity for check, (_, severity) in BREAKS.items()}
    assert code == 1
    for finding in report["findings"]:
        assert finding["message"] and finding["hint"]
    root(lab, "rpiomega-2", REPAIR)
    code, report = examine(lab)
    assert not set(severities(report)) & set(BREAKS)


def test_every_kind_of_firewall_is_seen_from_the_other_node(lab, wait):
    def every_rule_named():
        code, report = examine(lab)
        expected = {("rpiomega-master", *port): kind for port, (_, kind) in RULES.items()}
        findings = [finding for finding in report["findings"] if finding["check"] == "port"]
        return (code, len(findings), blocked(report)) == (1, len(RULES), expected) or print(code, findings)

    def only_the_own_firewall_named():
        found = blocked(examine(lab)[1])
        return found == {("rpiomega-master", "udp", 7946): os.strerror(errno.EPERM)} or print(found)

    root(lab, "rpiomega-2", BUSY)
    # As real rule sets do, and so that connections are tracked.
    root(lab, "rpiomega-2", "iptables -I INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT")
    try:
        wait("no port to be in the way", 90, lambda: not ports(lab))
        for (protocol, port), (rule, _) in RULES.items():
            root(lab, "rpiomega-2", f"iptables -A INPUT -p {protocol} --dport {port} {rule}")
        wait("every rule to be named, and nothing else", 90, every_rule_named)
        root(lab, "rpiomega-2", "iptables -F")
        root(lab, "rpiomega-master", "iptables -A OUTPUT -p udp --dport 7946 -j DROP")
        wait("the own firewall of the master to be named, and nothing else", 90, only_the_own_firewall_named)
    finally:
        root(lab, "rpiomega-2", "iptables -F; systemctl stop busy", check=False)
        root(lab, "rpiomega-master", "iptables -F", check=False)


def test_names_resolution_and_address_are_those_of_the_site(lab, tmp_path):
    site = yaml.safe_load(lab.site_file.read_text())
    node = site["rpiomega"]["nodes"]["rpiomega-2"]
    node["host"], node["address"] = lab.leased_address("rpiomega-2"), lab.address(99)
    del site["rpiomega"]["sources"], site["rpiomega"]["consul"]
    (tmp_path / "site.sls").write_text(yaml.safe_dump(site))
    root(lab, "rpiomega-2", "cp /etc/resolv.conf /root; echo nameserver 127.0.0.99 > /etc/resolv.conf")
    try:
        code, report = examine(lab, site=tmp_path / "site.sls")
    finally:
        root(lab, "rpiomega-2", "cat /root/resolv.conf > /etc/resolv.conf")
    assert code == 1
    assert {"dns": "error", "address": "warning"}.items() <= severities(report).items()
    assert "127.0.0.99" in next(found["message"] for found in report["findings"] if found["check"] == "dns")


def test_clock_and_memory_cgroup_of_a_board_that_is_no_container(lab):
    root(lab, "rpiomega-2", "mv /run/systemd/container /run/systemd/container.off; mv /.dockerenv /dockerenv.off")
    try:
        found = severities(examine(lab)[1])
    finally:
        root(lab, "rpiomega-2", "mv /run/systemd/container.off /run/systemd/container; mv /dockerenv.off /.dockerenv")
    assert found["clock-sync"] == "warning"
    assert found["memory-cgroup"] == "error"


def test_password_logins_are_disabled_and_key_login_works(lab, connected):
    node = connected("rpiomega-2")
    prepare.harden(node)
    assert "passwordauthentication no" in root(lab, "rpiomega-2", "sshd -T")
    assert prepare.prove_key(node.remote)
    # Nobody's key is there: hardening must refuse, and change nothing.
    node.step(Sshd("keep"))
    assert "passwordauthentication yes" in root(lab, "rpiomega-2", "sshd -T")
    root(lab, "rpiomega-2", "mv /home/pi/.ssh/authorized_keys /home/pi/.ssh/away")
    try:
        assert not prepare.prove_key(node.remote)
        with pytest.raises(NodeError, match="could not be verified"):
            prepare.harden(node)
        assert "passwordauthentication yes" in root(lab, "rpiomega-2", "sshd -T")
    finally:
        root(lab, "rpiomega-2", "mv /home/pi/.ssh/away /home/pi/.ssh/authorized_keys")


def test_hardening_that_breaks_key_login_is_rolled_back(lab, connected):
    node = connected("rpiomega-2")
    # Another file that takes effect with the same reload: what an owner's own settings may do.
    later = "echo 'PubkeyAuthentication no' > /etc/ssh/sshd_config.d/20-own.conf"
    root(lab, "rpiomega-2", later)
    try:
        with pytest.raises(NodeError, match="they are on again"):
            prepare.harden(node)
        assert "passwordauthentication yes" in root(lab, "rpiomega-2", "sshd -T")
    finally:
        root(lab, "rpiomega-2", "rm /etc/ssh/sshd_config.d/20-own.conf; systemctl reload ssh")


def test_time_zone_and_locale_are_effective(lab, connected):
    node = connected("rpiomega-2")
    steps = [
        ConfigureSources(load(lab.site_file).sources.apt_proxy),
        Timezone("Europe/Berlin"),
        Locale("en_GB.UTF-8"),
    ]
    done = node.steps(steps)
    assert done[Timezone].status == done[Locale].status == "changed"
    assert remote.run(lab, "rpiomega-2", "date +%Z") in ("CET", "CEST")
    assert "en_GB.utf8" in remote.run(lab, "rpiomega-2", "locale -a")
    assert "LANG=en_GB.UTF-8" in remote.run(lab, "rpiomega-2", "cat /etc/default/locale")
    assert [outcome.status for outcome in node.steps(steps)] == ["ok", "ok", "ok"]


def test_dry_run_reports_all_changes_and_applies_none(lab):
    site = yaml.safe_load(lab.site_file.read_text())
    site["rpiomega"]["system"] = {"timezone": "Asia/Tokyo", "ssh_passwords": "off"}
    path = lab.folder / "dry.sls"
    path.write_text(yaml.safe_dump(site))
    before = remote.run(lab, "rpiomega-2", "readlink /etc/localtime; ls /etc/ssh/sshd_config.d")
    done = rpiomega("bootstrap", "--dry-run", "--site", path, "rpiomega-2")
    assert "-> Asia/Tokyo" in done.stdout, done.stdout + done.stderr
    assert "+PasswordAuthentication no" in done.stdout
    assert remote.run(lab, "rpiomega-2", "readlink /etc/localtime; ls /etc/ssh/sshd_config.d") == before


def copy_card(lab):
    """Give the second board the machine ID and the host key of the first."""
    pack = "sudo tar -C /etc -cf - machine-id ssh/ssh_host_ed25519_key ssh/ssh_host_ed25519_key.pub | base64 -w0"
    card = remote.run(lab, "rpiomega-master", pack)
    root(lab, "rpiomega-2", f"echo {card} | base64 -d | tar -C /etc -xf - && systemctl reload ssh")
    forget = ["ssh-keygen", "-R", lab.leased_address("rpiomega-2"), "-f", lab.known_hosts]
    subprocess.run(forget, capture_output=True, check=True)
    # The lab's ssh_config asks for strict checking, which the connection keeps.
    key = root(lab, "rpiomega-2", "cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub").strip()
    with (lab.known_hosts).open("a") as known:
        known.write(f"rpiomega-2,{lab.leased_address('rpiomega-2')} {key}\n")


def test_a_copied_card_gets_an_identity_of_its_own_and_stays_reachable(lab, connected):
    copy_card(lab)
    report = examine(lab)[1]
    assert [severities(report, node).get("clone") for node in lab.node_names()] == ["error", "error"]
    identities = prepare.Identities()
    first, second = connected("rpiomega-master"), connected("rpiomega-2")
    own = {"rpiomega-master": first.step(Call.of(read_identity)), "rpiomega-2": second.step(Call.of(read_identity))}
    assert own["rpiomega-master"].machine_id == own["rpiomega-2"].machine_id
    assert identities.claim("rpiomega-master", own["rpiomega-master"]) == {}
    same = identities.claim("rpiomega-2", own["rpiomega-2"])
    assert same == {"machine_id": "rpiomega-master", "host_keys": "rpiomega-master"}
    done = prepare.renew(second, same, force=False)
    assert done.status == "changed"
    now = second.step(Call.of(read_identity))
    assert now.machine_id != own["rpiomega-master"].machine_id
    assert not set(now.host_keys.values()) & set(own["rpiomega-master"].host_keys.values())
    assert identities.claim("rpiomega-2", now) == {}
    # Connections of their own, with the keys that were just remembered: any other would be refused.
    assert prepare.prove_key(second.remote)
    assert remote.run(lab, "rpiomega-2", "hostname")
    assert "clone" not in severities(examine(lab)[1], "rpiomega-master")


def test_a_node_that_is_down_is_a_finding_and_holds_up_nobody(lab, docker):
    pi.kill(pi.find(docker, lab, "rpiomega-2"))
    code, report = examine(lab)
    assert code == 1
    assert severities(report) == {"unreachable": "error"}
    assert "rpiomega-master" in report["facts"]
    assert report["seconds"] < 50, "it waited for the board: others do, for 60 s"
