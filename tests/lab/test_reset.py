"""A cluster is switched off and on again, gives one board back, and ends: the boards differ by what was said."""

import json
import re

import pytest
from lab_cluster import Cluster

from rpiomega_lab import engine, pi, smoke

pytestmark = pytest.mark.long
# All that is on a board's card, without what the printed list calls logs, caches and package lists.
LOOK = r"""
cd / && find . -xdev \( -path ./proc -o -path ./sys -o -path ./dev -o -path ./run -o -path ./tmp -o -path ./var/tmp \
  -o -path ./var/log -o -path ./var/cache -o -path ./var/lib/apt -o -path ./var/lib/dpkg \) -prune -o \
  -name __pycache__ -prune -o \( -type f -o -type l -o -type d \) -printf '/%P\t%y %m %u:%g %l\n'
find /etc -xdev -type f -exec md5sum {} + | awk '{print $2 "\t" $1}'
dpkg-query -W -f 'package ${Package}\t${db:Status-Status}\n'
systemctl list-unit-files --no-legend --no-pager | awk '{print "unit " $1 "\t" $2}'
getent passwd | sed -E 's/^([^:]*):/user \1\t/'
getent group | sed -E 's/^([^:]*):/group \1\t/'
printf 'host name\t%s\n' "$(hostname)"
"""
# What every system keeps for itself.
OWN = re.compile(
    r"^/(etc/((passwd|shadow|group|gshadow|subuid|subgid)-?|ld\.so\.cache|mtab|resolv\.conf|\.pwd\.lock|\.updated)"
    r"|var/lib/(systemd|NetworkManager|polkit-1|sudo|private|ucf)(/.*)?|var/backups(/.*)?|(home/pi/\.ssh|(home/pi|root)/\.cache)(/.*)?"
    # Volumes of the lab, whose modes the engine has set.
    r"|var/lib/(containerd|docker))$"
)
SERVICES_BACK = 120


def look(docker, lab, node):
    """Return {file, package, unit, user or group: what it is} of a board."""
    found = {}
    for line in engine.run(pi.find(docker, lab, node), LOOK).splitlines():
        name, _, what = line.partition("\t")
        found[name] = f"{found.get(name, '')} {what}"
    return found


def differences(before, after):
    """Return the names of all that differs, of a folder that came or went with all in it the folder alone."""
    names = [name for name in before.keys() | after.keys() if before.get(name) != after.get(name)]
    whole = tuple(f"{name}/" for name in names if name.startswith("/") and not (name in before and name in after))
    return sorted(name for name in names if not name.startswith(whole) and not OWN.match(name))


def unsaid(different, printed):
    """Return what differs and is not in the list that was printed."""
    words = set(re.split(r"[\s,:]+", printed))
    inside = {word[:at] for word in words for at in range(len(word)) if word[at] == "/"}
    return [name for name in different if name.rpartition(" ")[2] not in words | inside]


@pytest.fixture(scope="module")
def cluster(docker, make_lab):
    made = Cluster(make_lab("reset", 3))
    made.before = {node: look(docker, made.lab, node) for node in made.names}
    return made.set_up()


def status(cluster):
    return json.loads(cluster.rpiomega("status", "--json").stdout)


def test_a_cluster_that_was_switched_off_comes_back_in_any_order(docker, cluster, wait):
    lab = cluster.lab
    nodes = {name: pi.find(docker, lab, name) for name in lab.node_names()}
    with smoke.service(lab):
        smoke.answers(lab)
        before = status(cluster)
        refused = cluster.rpiomega("shutdown", "--yes", "rpiomega-2", "rpiomega-3")
        assert refused.returncode == 1
        assert "would lose its quorum" in refused.stderr
        done = cluster.rpiomega("shutdown", "--yes")
        assert done.returncode == 0, done.stdout + done.stderr
        assert "3 nodes off" in done.stdout
        assert f"services: {smoke.NAME}" in done.stdout
        for name in ("rpiomega-3", "rpiomega-master", "rpiomega-2"):
            assert nodes[name].wait(timeout=60)["StatusCode"] == 0, name
            nodes[name].start()
        smoke.answers(lab, SERVICES_BACK)
        after = wait(
            "the cluster to be whole", SERVICES_BACK, lambda: (seen := status(cluster))["findings"] == [] and seen
        )
        assert after["swarm"]["cluster_id"] == before["swarm"]["cluster_id"]


def test_one_board_is_given_back_while_the_others_go_on(docker, cluster):
    lab, node = cluster.lab, "rpiomega-3"
    cluster.on_node = lambda command: engine.run(pi.find(docker, lab, node), command)
    cluster.on_node("docker volume create db")
    ahead = cluster.rpiomega("reset", node, "--dry-run", timeout=600)
    assert ahead.returncode == 0, ahead.stdout + ahead.stderr
    assert "1 volume (db)" in ahead.stdout
    done = cluster.rpiomega("reset", node, "--yes", timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 volume (db)" in done.stdout
    assert unsaid(differences(cluster.before[node], look(docker, lab, node)), done.stdout) == []
    again = cluster.rpiomega("reset", node, "--yes", "--delete-data", timeout=600)
    assert again.returncode == 0, again.stdout + again.stderr
    assert cluster.on_node("ls /var/lib/docker") == ""
    assert status(cluster)["swarm"]["voters"] == 2


def test_a_cluster_ends_and_its_boards_are_as_before(docker, cluster):
    lab = cluster.lab
    done = cluster.rpiomega("reset", "--all", "--yes", timeout=1200)
    assert done.returncode == 0, done.stdout + done.stderr
    for node in lab.node_names():
        assert unsaid(differences(cluster.before[node], look(docker, lab, node)), done.stdout) == [], node
    again = cluster.rpiomega("reset", "--all", "--yes", timeout=600)
    assert again.returncode == 0, again.stdout + again.stderr
