"""The preflight check refuses a conflicting site file before any board is changed."""

import dataclasses
import getpass
from unittest.mock import Mock

import pytest
import yaml
from rich.console import Console

from omega.cluster.membership import Membership
from rpiomega.errors import Stopped
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Settings
from rpiomega.setup.bootstrap import Bootstrap
from rpiomega.setup.preflight import refusals
from rpiomega.setup.salt_builds import SaltBuildCache
from rpiomega.site import Site, load

PLACES = {"pi-1": "127.0.0.61", "pi-2": "127.0.0.62", "pi-3": "127.0.0.63"}


def described(cluster="home", master="pi-1", **places):
    """Return the text of a site file."""
    nodes = {
        name: {"address": at, "roles": ["master", "manager"] if name == master else ["worker"]}
        for name, at in (places or PLACES).items()
    }
    return yaml.safe_dump({"rpiomega": {"cluster": cluster, "nodes": nodes, "network": {"manage": False}}})


def site(text):
    """Return the site of a text."""
    body = yaml.safe_load(text)["rpiomega"]
    return Site.model_validate(
        {**body, "nodes": {name: {**node, "name": name} for name, node in body["nodes"].items()}}
    )


def boards(**changes):
    """Return the facts of a running cluster's boards; `changes`: node -> overrides."""
    found = {}
    for name in PLACES:
        served = {"site": described(), "accepted": sorted(PLACES), "master_finger": "aa"} if name == "pi-1" else {}
        member = {"node": name, "cluster": "home", "swarm": True, "cached_master": "aa", "start": [name]}
        found[name] = Membership(**member, **served)
    for name, more in changes.items():
        name = name.replace("_", "-")
        found[name] = dataclasses.replace(found[name], **more)
    return found


def test_matching_cluster_and_blank_boards_pass():
    assert refusals(site(described()), boards()) == {}
    assert refusals(site(described()), {name: Membership(start=[name]) for name in PLACES}) == {}


def test_an_evicted_node_is_refused_alone():
    conflicts = refusals(site(described()), boards(pi_1={"evicted": ["pi-3"]}))
    assert {name: conflict.site_wide for name, conflict in conflicts.items()} == {"pi-3": False}


RENAMED = dict(zip(["pi-1", "pi-2", "kitchen"], PLACES.values(), strict=True))
GONE = {name: at for name, at in PLACES.items() if name != "pi-3"}
SWAPPED = {**PLACES, "pi-2": PLACES["pi-3"], "pi-3": PLACES["pi-2"]}
SITE_WIDE = {
    "a renamed member": (described(**RENAMED), {"pi-3": "kitchen"}, {}, "kitchen", "cannot become kitchen"),
    "a node that is gone": (described(**GONE), {}, {}, "pi-1", "pi-3 is not in the site file any more"),
    "another cluster": (
        described(cluster="new"),
        {},
        {},
        "pi-1",
        "cluster home",
    ),
    "a master role that moved": (described(master="pi-2"), {}, {}, "pi-1", "gives that role to pi-2"),
    "one board for two": (described(), {}, {"pi_2": {"start": ["pi-3"]}}, "pi-2", "the same board as pi-3"),
    "swapped boards": (
        described(**SWAPPED),
        {"pi-2": "pi-3", "pi-3": "pi-2"},
        {"pi_2": {"swarm": False}, "pi_3": {"swarm": False}},
        "pi-2",
        "this board is pi-3, not pi-2",
    ),
    "a master of another master": (
        described(),
        {},
        {"pi_1": {"cached_master": "bb"}},
        "pi-1",
        "another master (key bb",
    ),
}


@pytest.mark.parametrize(("text", "names", "changes", "node", "cause"), SITE_WIDE.values(), ids=SITE_WIDE)
def test_site_wide_conflicts(text, names, changes, node, cause):
    loaded = site(text)
    seen = {names.get(name, name): data for name, data in boards(**changes).items()}
    found = refusals(loaded, {name: data for name, data in seen.items() if name in loaded.nodes})
    error, site_wide = found[node]
    assert site_wide and cause in error.message and error.hint


def test_minion_of_another_master_affects_only_that_node():
    ((error, site_wide),) = refusals(site(described()), boards(pi_2={"cached_master": "bb"})).values()
    assert not site_wide and "key bb" in error.message
    assert refusals(site(described()), boards(pi_2={"cached_master": "bb"}), new_master=True) == {}


@pytest.mark.parametrize("lie", [{"site": described(master="pi-2")}, {"site": "a: ["}, {"node": "pi-3"}])
def test_a_worker_cannot_have_an_unchanged_site_file_refused(lie):
    found = refusals(site(described()), boards(pi_2=lie))
    assert {name: conflict.site_wide for name, conflict in found.items()} == {"pi-2": False}
    assert "master role" not in found["pi-2"].error.hint


def test_moved_master_role_does_not_suggest_a_new_master():
    loaded, found = site(described(master="pi-2")), boards(pi_2={"master": PLACES["pi-1"]})
    ((error, _),) = refusals(loaded, {"pi-2": found["pi-2"]}).values()
    assert "another master" in error.message and "rpiomega replace" in error.hint
    assert "--new-master" not in error.hint


def test_a_removed_node_passes_once_its_key_is_gone_or_while_it_is_removed():
    loaded, found = site(described(**GONE)), boards(pi_1={"accepted": ["pi-1", "pi-2"]})
    assert refusals(loaded, {name: found[name] for name in GONE}) == {}
    assert refusals(loaded, {"pi-1": boards()["pi-1"]}, leaving=["pi-3"]) == {}


def test_a_copied_card_is_not_a_renamed_board():
    fresh = {"node": "pi-2", "swarm": False}
    assert refusals(site(described()), boards(pi_3=fresh)) == {}
    lone = {name: data for name, data in boards(pi_3=fresh).items() if name != "pi-2"}
    assert "--renew-identity" in refusals(site(described()), lone)["pi-3"][0].hint
    assert refusals(site(described()), lone, renew=True) == {}


@pytest.fixture
def cluster(machines):
    """Three machines that answer as a running cluster."""
    loaded = {name: machines(name, at, mark=("home", name)) for name, at in PLACES.items()}
    for server in loaded.values():
        member = server.folder / "root/var/lib/docker/swarm/docker-state.json"
        member.parent.mkdir(parents=True)
        member.write_text("{}")
    root = loaded["pi-1"].folder / "root"
    for path, text in {
        "etc/salt/master.d/rpiomega.conf": "x",
        "etc/salt/pki/master/minions/pi-3": "x",
        "srv/rpiomega/pillar/site.sls": described(),
    }.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    return loaded


def bootstrap(cluster, pool, tmp_path, text):
    """Bootstrap (a dry run: these machines share this one's kernel); return the rows and the steps that were run."""
    path = tmp_path / "site.sls"
    path.write_text(text)
    server = cluster["pi-1"]
    settings = Settings(getpass.getuser(), server.port, server.folder / "key", tmp_path / "hosts", None)
    loaded, steps = load(path), []
    bulk = Bulk(loaded.nodes, tmp_path, 1, Console(file=(tmp_path / "out").open("w")))
    bulk.on_event = lambda event: steps.append(event.get("step")) if event["event"] == "start" else None
    session = Session(path, dry_run=True, wait=5)
    session.pool = pool(settings)
    run = Bootstrap(session, cache=SaltBuildCache(tmp_path / "cache"))
    assert run.run(bulk)
    return bulk.rows, steps


@pytest.mark.parametrize(("text", "node"), [(described(**RENAMED), "kitchen"), (described(**GONE), "pi-1")])
def test_no_board_is_touched_if_the_file_is_refused(cluster, pool, tmp_path, text, node):
    rows, steps = bootstrap(cluster, pool, tmp_path, text)
    assert steps == []
    assert {row.state for row in rows.values()} == {"failed"}
    assert "pi-3" in rows[node].error.message and "rpiomega remove pi-3" in rows[node].error.hint
    for name, row in rows.items():
        assert row.error.message.startswith("the site file is refused because of ") or "pi-3" in row.error.message, name


@pytest.mark.parametrize(("memory_mb", "warned"), [(425, True), (905, False), (0, False)])
def test_a_board_that_is_too_small_is_reported_before_its_first_step(tmp_path, capsys, memory_mb, warned):
    (tmp_path / "site.sls").write_text(described())
    with Session(tmp_path / "site.sls") as session:
        run = Bootstrap(session)
        run.preflight = Mock(memberships={"pi-1": Membership(start=[], memory_mb=memory_mb)})
        run._first_steps = Mock(side_effect=Stopped)
        row = Mock()
        row.name = "pi-1"
        with pytest.raises(Stopped):
            run._steps(row, run.site.master)
    assert (f"pi-1: {memory_mb} MB" in capsys.readouterr().err) is warned
