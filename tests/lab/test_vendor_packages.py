"""Docker from a repository laid out and signed as Docker's own: install, pin, hold, upgrade, change of source.

One virtual Pi after the other, trixie and bookworm; the engine that is replaced carries a swarm, a container, a volume.
tests/modules/board/test_docker_install.py has an engine that needs a newer containerd.
"""

import json

import pytest
import yaml

from rpiomega_lab import demo, engine, lifecycle, remote, state, vendor

pytestmark = pytest.mark.long
PILLAR = "/srv/rpiomega/pillar/site.sls"
VENDOR = ["containerd.io", "docker-ce", "docker-ce-cli"]


class Board:
    """One virtual Pi, master of its own site, set up by the bootstrap."""

    def __init__(self, client, release):
        lifecycle.down(client, "vendor")
        self.lab = lifecycle.up(client, state.Lab("vendor", release, 1), print)
        self.name = self.lab.node_names()[0]
        self.versions = {part: found["versions"] for part, found in vendor.repositories(client, self.lab).items()}
        demo.bootstrap(self.lab)

    def run(self, command, timeout=120, check=True):
        return remote.run(self.lab, self.name, command, timeout, check=check)

    def site(self, **docker):
        """Change keys of section docker in the master's copy of the site file; None takes a key out."""
        content = yaml.safe_load(self.run(f"sudo cat {PILLAR}"))
        section = content["rpiomega"]["docker"]
        section.update(docker)
        content["rpiomega"]["docker"] = {key: value for key, value in section.items() if value is not None}
        # In place: the file must keep its group, through which the master's user reads it.
        self.run(f"printf %s {remote.quote(yaml.safe_dump(content))} | sudo tee {PILLAR}")

    def apply(self, what="docker", test=False):
        """Apply a state; return id -> result, changes, comment."""
        command = f"sudo salt-call --out=json state.apply {what} {'test=True' if test else ''}"
        text = self.run(command, 900, check=False)
        states = json.loads(text[text.index("{") :])["local"]
        assert isinstance(states, dict), states
        return {entry["__id__"]: entry for entry in states.values()}

    def packages(self):
        text = self.run("dpkg-query -W -f '${Package} ${db:Status-Status} ${Version}\\n'")
        rows = [line.split() for line in text.splitlines()]
        return {row[0]: row[2] for row in rows if row[1] == "installed"}

    def engine(self):
        """What must survive everything: swarm, container, its data."""
        return {
            "swarm": self.run("sudo docker info --format '{{.Swarm.LocalNodeState}} {{.Swarm.Cluster.ID}}'"),
            "running": self.run("sudo docker ps --filter name=keep --format '{{.Names}} {{.ID}}'"),
            "data": self.run("sudo docker run --rm -v keep:/k rpiomega/smoke:1 cat /k/data"),
        }


@pytest.fixture(scope="module", params=["trixie", "bookworm"])
def board(request):
    client = engine.connect()
    yield Board(client, request.param)
    lifecycle.down(client, "vendor")


@pytest.fixture(scope="module")
def whole(board):
    """The board after its first apply, with something to lose."""
    demo.accept(board.lab)
    # A single state does not bring the modules, as the whole would.
    board.run("sudo salt-call saltutil.sync_all", 300)
    first = board.apply("docker,consul,swarm")
    assert [entry["comment"] for entry in first.values() if entry["result"] is not True] == []
    archive = next(board.lab.folder.glob("rpiomega-smoke*.tar.gz"))
    remote.send(board.lab, board.name, archive, "/var/tmp")
    board.run(f"sudo docker load -i /var/tmp/{archive.name}")
    board.run("sudo docker run --rm -v keep:/k rpiomega/smoke:1 sh -c 'echo precious > /k/data'")
    board.run("sudo docker run -d --name keep --restart always -v keep:/k rpiomega/smoke:1 sleep 1000000")
    board.before = board.engine()
    assert board.before["data"] == "precious"
    assert board.before["swarm"].startswith("active ")
    return board


def test_the_first_apply_installs_the_newest_from_the_vendors_repository(whole):
    packages, newest = whole.packages(), whole.versions["docker"][-1]
    assert packages["docker-ce"] == packages["docker-ce-cli"] == newest
    assert not {"docker.io", "containerd", "runc"} & set(packages)
    source = whole.run("cat /etc/apt/sources.list.d/docker.sources")
    assert "Signed-By: /etc/apt/keyrings/docker.asc" in source
    assert f"Suites: {whole.lab.release}" in source
    assert {key: entry["changes"] for key, entry in whole.apply().items() if entry["changes"]} == {}


def test_a_version_is_installed_and_held_and_moves_with_the_site(whole):
    older, newer, _ = whole.versions["docker"]
    whole.site(allow_downgrade=True)
    for wanted, version in ((older, older), (newer.split(":")[1].split("-")[0], newer)):
        whole.site(version=wanted)
        predicted = whole.apply(test=True)["docker.install"]
        assert (predicted["result"], predicted["changes"]["docker-ce"]["new"]) == (None, version)
        done = whole.apply()["docker.install"]
        assert done["result"] is True, done["comment"]
        assert whole.packages()["docker-ce"] == whole.packages()["docker-ce-cli"] == version
        assert sorted(whole.run("apt-mark showhold").split()) == VENDOR
        assert whole.engine() == whole.before
        assert whole.apply()["docker.install"]["changes"] == {}
    whole.site(version="99")
    refused = whole.apply()["docker.install"]
    assert refused["result"] is False
    assert newer in refused["comment"]
    whole.site(version=None, allow_downgrade=None)
    assert whole.apply()["docker.install"]["result"] is True
    assert whole.run("apt-mark showhold") == ""


def test_the_source_changes_in_both_directions_and_nothing_is_lost(whole):
    whole.site(source="distribution")
    refused = whole.apply()["docker.install"]
    assert "allow_downgrade" in refused["comment"]
    assert whole.packages()["docker-ce"]
    engines = {"distribution": "docker.io", "vendor": "docker-ce"}
    for source in engines:
        whole.site(source=source, allow_downgrade=True)
        states = whole.apply()
        assert [entry["comment"] for entry in states.values() if entry["result"] is not True] == []
        packages = whole.packages()
        assert [name for name in engines.values() if name in packages] == [engines[source]]
        assert whole.engine() == whole.before
        assert whole.run("sudo ls /var/lib/docker").split().count("nuke-graph-directory.sh") == 0
        there = whole.run("ls /etc/apt/sources.list.d").split()
        assert ("docker.sources" in there) == (source == "vendor")
    whole.site(allow_downgrade=None)


def test_data_is_moved_by_hand_and_the_engine_does_not_start_without_it(whole):
    whole.site(data_root="/mnt/ssd/docker")
    assert "no disk is mounted" in whole.apply()["docker.config"]["comment"]
    whole.run("sudo mkdir -p /mnt/ssd && sudo mount -t tmpfs -o size=1g tmpfs /mnt/ssd")
    refused = whole.apply()["docker.config"]
    assert (refused["result"], refused["changes"]) == (False, {})
    assert "/var/lib/docker/ /mnt/ssd/docker/" in refused["comment"]
    assert whole.engine() == whole.before
    # Unlike a board, a virtual Pi has volumes at both roots, which cannot be renamed.
    whole.run("sudo systemctl stop docker.socket docker containerd")
    roots = {"/var/lib/docker": "/mnt/ssd/docker", "/var/lib/containerd": "/mnt/ssd/docker/containerd-images"}
    for old, new in roots.items():
        whole.run(f"sudo cp -aT {old} {new} && sudo find {old} -mindepth 1 -delete")
    done = whole.apply()["docker.config"]
    assert done["result"] is True, done["comment"]
    # Bookworm's stand-in is Docker 20.10, which does not start a container whose volume has moved (how-to/boards.md).
    assert whole.engine() == {**whole.before, **({"running": ""} if whole.lab.release == "bookworm" else {})}
    whole.run("sudo docker rm --force rpiomega-consul")
    assert [entry["comment"] for entry in whole.apply("consul").values() if entry["result"] is not True] == []
    assert whole.run("sudo docker info --format '{{.DockerRootDir}}'") == "/mnt/ssd/docker"
    assert whole.run("sudo ls /mnt/ssd/docker/containerd-images")
    whole.run("sudo systemctl stop docker.socket docker containerd && sudo umount /mnt/ssd")
    assert whole.run("sudo systemctl start docker && echo started", check=False) == ""
    assert whole.run("ls /mnt/ssd") == ""
