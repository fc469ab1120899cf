"""Which packages Docker comes from: the plan for apt, from what is installed, offered and held."""

import os

import pytest

from omega.board.docker import packages
from omega.board.docker import service as docker_service
from omega.board.docker.packages import PackagePlan, choose_version, matches, plan
from omega.system import apt, layout, systemctl
from omega.system.apt import AptError

VENDOR = ["docker-ce", "docker-ce-cli", "containerd.io"]
DEBIAN = ["docker.io", "docker-cli"]
NEW, OLD = "5:28.5.2-1~debian.13~trixie", "5:28.4.0-1~debian.13~trixie"
IO = "26.1.5+dfsg1-9+b9"
OFFERED = {"docker-ce": [NEW, OLD], "docker-ce-cli": [NEW, OLD], "containerd.io": ["1.7.28-1"], "docker.io": [IO]}


def state(installed=None, held=()):
    return {"installed": installed or {}, "offered": OFFERED, "held": list(held)}


def vendor(version=NEW):
    return {"docker-ce": version, "docker-ce-cli": version, "containerd.io": "1.7.28-1"}


@pytest.mark.parametrize("wanted", [NEW, "28", "28.5", "28.5.2"])
def test_a_release_is_reported_by_its_first_numbers_or_in_full(wanted):
    assert choose_version(wanted, [NEW, OLD], None) == NEW
    assert matches(NEW, wanted)


@pytest.mark.parametrize("wanted", ["2", "28.5.20", "28.50", "29", NEW[:-1]])
def test_a_digit_prefix_does_not_match_another_release(wanted):
    with pytest.raises(AptError, match=f"docker.version {wanted}.*{NEW}, {OLD}"):
        choose_version(wanted, [NEW, OLD], None)


def test_a_matching_engine_is_kept_when_a_newer_one_exists():
    assert plan(VENDOR, DEBIAN, "28", state(vendor(OLD), VENDOR)).changes == {}


def test_without_a_version_nothing_is_upgraded_and_nothing_held():
    assert plan(VENDOR, DEBIAN, "", state(vendor(OLD))).changes == {}


def test_a_version_change_moves_engine_cli_and_hold():
    made = plan(VENDOR, DEBIAN, "28.5.2", state(vendor(OLD), VENDOR), own_holds=VENDOR)
    assert made.install == {"docker-ce": NEW, "docker-ce-cli": NEW}
    assert {"docker-ce", "docker-ce-cli"} <= set(made.hold)
    assert made.unhold == []


def test_unpinning_releases_only_its_own_holds():
    made = plan(VENDOR, DEBIAN, "", state(vendor(), [*VENDOR, "docker-cli"]), own_holds=VENDOR)
    assert made.unhold == sorted(VENDOR)
    assert not made.changes_packages


def newer(version, installed=None, held=()):
    return {**state(installed or vendor(OLD), held), "newer": {"containerd.io": version, "docker-ce": NEW}}


def runtime(wanted, state, own=VENDOR):
    return plan(VENDOR, DEBIAN, wanted, state, own_holds=own, runtime=["containerd.io"]).install


def test_an_engine_change_includes_the_runtime_regardless_of_version_or_hold():
    for held, own in ((VENDOR, VENDOR), (["containerd.io"], [])):
        made = plan(VENDOR, DEBIAN, "28.5.2", newer("2.1.5-1", held=held), own_holds=own, runtime=["containerd.io"])
        assert made.install == {"docker-ce": NEW, "docker-ce-cli": NEW, "containerd.io": "2.1.5-1"}
        assert made.changes["containerd.io"] == {"old": "1.7.28-1", "new": "2.1.5-1"}
        assert "containerd.io" in made.hold


@pytest.mark.parametrize("wanted", ["28.4", ""])
def test_with_an_unchanged_engine_the_runtime_stays_in_its_major_version(wanted):
    held = VENDOR if wanted else []
    assert runtime(wanted, newer("1.7.29-1", held=held)) == {"containerd.io": "1.7.29-1"}
    assert runtime(wanted, newer("1.8.0-1", held=held)) == {"containerd.io": "1.8.0-1"}
    assert runtime(wanted, newer("2.2.0-1", held=held)) == {}


def test_the_runtime_gets_the_fixes_of_its_major_version_beside_a_newer_one():
    found = newer("2.2.1-1", held=VENDOR)
    found["offered"] = {**OFFERED, "containerd.io": ["2.2.1-1", "1.7.30-1", "1.7.29-1", "1.7.28-1", "1.7.27-1"]}
    assert runtime("28.4", found) == {"containerd.io": "1.7.30-1"}
    found["offered"]["containerd.io"].remove("1.7.28-1")
    assert runtime("28.4", found) == {}


def test_a_runtime_that_the_owner_holds_stays():
    assert runtime("", newer("1.7.29-1", held=["containerd.io"]), own=[]) == {}


def test_packages_of_the_other_source_are_removed_in_the_same_transaction():
    made = plan(VENDOR, [*DEBIAN, "containerd", "runc"], "", state({"docker.io": IO, "containerd": "1.7.24"}))
    assert set(made.install) == set(VENDOR)
    assert made.remove == ["docker.io", "containerd"]


def test_an_older_engine_is_refused_unless_asked_for():
    with pytest.raises(AptError, match="docker.io 26.*allow_downgrade"):
        plan(DEBIAN, VENDOR, "", state(vendor()))
    assert plan(DEBIAN, VENDOR, "", state(vendor()), allow_downgrade=True).remove == VENDOR
    with pytest.raises(AptError, match="older"):
        plan(VENDOR, DEBIAN, "28.4", state(vendor()))


def test_an_earlier_patch_of_the_same_release_is_no_downgrade():
    assert plan(VENDOR, DEBIAN, "28.5.2", state(vendor("5:28.5.3-1~debian.13~trixie"))).install["docker-ce"] == NEW


@pytest.fixture
def hanging(tmp_path, monkeypatch):
    """Programs that hang."""
    for name in ("apt-get", "apt-mark", "dpkg-query", "systemctl"):
        (tmp_path / name).write_text("#!/bin/sh\nexec sleep 60\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(layout, "DEFAULT_DOCKER_ROOT", str(tmp_path))
    for module in (apt, docker_service):
        monkeypatch.setattr(module, "TIMEOUT", 0.2)
    monkeypatch.setattr(systemctl, "QUERY_TIMEOUT", 0.2)


@pytest.mark.usefixtures("hanging")
def test_a_hung_program_is_reported():
    with pytest.raises(apt.AptError, match="`dpkg-query` timed out after 0.2 s"):
        packages.query(["docker-ce"])
    with pytest.raises(apt.AptError, match="`apt-get .*` did not end within"):
        packages.download(PackagePlan({"docker-ce": ""}))
    assert "did not end within" in packages.execute(PackagePlan({"docker-ce": ""}))
    assert "`apt-mark` timed out" in packages.apply_holds(PackagePlan(hold=["docker-ce"]))
    service = docker_service.DockerUnit()
    assert "`systemctl restart docker.service` did not end" in service.restart()
    assert service.active() is False


def test_the_units_flags_are_read_without_variables(tmp_path, monkeypatch):
    command = "/usr/sbin/dockerd -H fd:// --containerd=/run/containerd/containerd.sock $DOCKER_OPTS"
    program = tmp_path / "systemctl"
    program.write_text(f"#!/bin/sh\necho '{{ path=/usr/sbin/dockerd ; argv[]={command} ; ignore_errors=no }}'\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert docker_service.DockerUnit().program() == ("/usr/sbin/dockerd", command.split()[1:-1])
