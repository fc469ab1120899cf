"""`rpiomega doctor` on virtual Pis that are broken in as many ways as it knows, then repaired."""

import errno
import os
import subprocess
import sys

import commands
import pytest
import yaml

from rpiomega_lab import remote

pytestmark = pytest.mark.long
# Each breaks one thing for real on rpiomega-2; `finds` is what the doctor must say of it.
BREAKS = {
    "clone": ("cp /root/other-machine-id /etc/machine-id", "error"),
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
cp /root/own-machine-id /etc/machine-id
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
def pair(make_lab):
    """Two virtual Pis."""
    lab = make_lab("doctor", 2)
    machine = remote.run(lab, "rpiomega-master", "cat /etc/machine-id")
    root(lab, "rpiomega-2", f"echo {machine} > /root/other-machine-id")
    root(lab, "rpiomega-2", "cp /etc/machine-id /root/own-machine-id")
    return lab


def root(lab, node, script, check=True):
    """Run a shell script on a node as root."""
    return remote.run(lab, node, remote.quote("sudo", "sh", "-c", script), check=check)


def examine(lab, site=None):
    """Run `rpiomega doctor --json`; return its exit code and report."""
    command = [sys.executable, "-m", "rpiomega", "doctor", "--json", "--site", str(site or lab.site_file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=commands.TIMEOUT, check=False)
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


def test_two_boards_in_order_pass_in_a_few_seconds(pair, wait):
    def clean():
        code, report = examine(pair)
        errors = [found for found in report["findings"] if found["severity"] == "error"]
        tries = [try_["result"] for node in report["ports"] for try_ in report["ports"][node]]
        return report if (code, errors, set(tries)) == (0, [], {"open"}) else print(code, errors, tries)

    # On a busy machine its own timeouts end what would have come.
    report = wait("two boards in order", 90, clean)
    assert report["seconds"] < 60
    tried = {(node, try_["protocol"], try_["port"], try_["result"]) for node in report["ports"] for try_ in
             report["ports"][node]}  # fmt: skip
    assert {result for *_, result in tried} == {"open"}
    assert ("rpiomega-2", "tcp", 4505, "open") in tried
    assert ("rpiomega-master", "tcp", 4505, "open") not in tried


def test_everything_that_is_broken_is_named(pair):
    for script, _ in BREAKS.values():
        if script:
            root(pair, "rpiomega-2", script)
    root(pair, "rpiomega-2", "chmod 755 /usr/local/bin/* /usr/local/sbin/ip")
    code, report = examine(pair)
    found = severities(report)
    assert {check: found.get(check) for check in BREAKS} == {check: severity for check, (_, severity) in BREAKS.items()}
    assert "clone" in severities(report, "rpiomega-master")
    assert code == 1
    for finding in report["findings"]:
        assert finding["message"] and finding["hint"]
    root(pair, "rpiomega-2", REPAIR)
    code, report = examine(pair)
    assert not set(severities(report)) & set(BREAKS)


def test_every_kind_of_firewall_is_seen_from_the_other_node(pair, wait):
    def every_rule_named():
        code, report = examine(pair)
        expected = {("rpiomega-master", *port): kind for port, (_, kind) in RULES.items()}
        findings = [finding for finding in report["findings"] if finding["check"] == "port"]
        return (code, len(findings), blocked(report)) == (1, len(RULES), expected) or print(code, findings)

    def only_the_own_firewall_named():
        found = blocked(examine(pair)[1])
        return found == {("rpiomega-master", "udp", 7946): os.strerror(errno.EPERM)} or print(found)

    root(pair, "rpiomega-2", BUSY)
    # As real rule sets do, and so that connections are tracked.
    root(pair, "rpiomega-2", "iptables -I INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT")
    try:
        wait("no port to be in the way", 90, lambda: not ports(pair))
        for (protocol, port), (rule, _) in RULES.items():
            root(pair, "rpiomega-2", f"iptables -A INPUT -p {protocol} --dport {port} {rule}")
        wait("every rule to be named, and nothing else", 90, every_rule_named)
        root(pair, "rpiomega-2", "iptables -F")
        root(pair, "rpiomega-master", "iptables -A OUTPUT -p udp --dport 7946 -j DROP")
        wait("the own firewall of the master to be named, and nothing else", 90, only_the_own_firewall_named)
    finally:
        root(pair, "rpiomega-2", "iptables -F; systemctl stop busy", check=False)
        root(pair, "rpiomega-master", "iptables -F", check=False)


def test_names_resolution_and_address_are_those_of_the_site(pair, tmp_path):
    site = yaml.safe_load(pair.site_file.read_text())
    node = site["rpiomega"]["nodes"]["rpiomega-2"]
    node["host"], node["address"] = pair.leased_address("rpiomega-2"), pair.address(99)
    del site["rpiomega"]["sources"], site["rpiomega"]["consul"]
    (tmp_path / "site.sls").write_text(yaml.safe_dump(site))
    root(pair, "rpiomega-2", "cp /etc/resolv.conf /root; echo nameserver 127.0.0.99 > /etc/resolv.conf")
    try:
        code, report = examine(pair, site=tmp_path / "site.sls")
    finally:
        root(pair, "rpiomega-2", "cat /root/resolv.conf > /etc/resolv.conf")
    assert code == 1
    assert {"dns": "error", "address": "warning"}.items() <= severities(report).items()
    assert "127.0.0.99" in next(found["message"] for found in report["findings"] if found["check"] == "dns")


def test_clock_and_memory_cgroup_of_a_board_that_is_no_container(pair):
    root(pair, "rpiomega-2", "mv /run/systemd/container /run/systemd/container.off; mv /.dockerenv /dockerenv.off")
    try:
        found = severities(examine(pair)[1])
    finally:
        root(pair, "rpiomega-2", "mv /run/systemd/container.off /run/systemd/container; mv /dockerenv.off /.dockerenv")
    assert found["clock-sync"] == "warning"
    assert found["memory-cgroup"] == "error"


def test_a_node_that_is_down_is_a_finding_and_holds_up_nobody(pair, docker):
    from rpiomega_lab import pi

    container = pi.find(docker, pair, "rpiomega-2")
    pi.kill(container)
    try:
        code, report = examine(pair)
        assert code == 1
        assert severities(report) == {"unreachable": "error"}
        assert "rpiomega-master" in report["facts"]
        assert report["seconds"] < 50, "it waited for the board: others do, for 60 s"
    finally:
        container.start()
        pi.wait_booted(pair, "rpiomega-2", container)
        pi.wait_login(pair, "rpiomega-2")
