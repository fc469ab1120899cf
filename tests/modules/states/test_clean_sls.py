"""The `clean` states, compiled by Salt: they need no custom module, and revert what the other states manage."""

import re

import formula_minion
import pytest
import salt.loader

from omega.agent.board import Board
from omega.apps.run import saved_routes
from omega.cluster.reset import LOCAL_CONFIG, StageStates
from omega.ingress.lego import AcmeSettings
from rpiomega.repair.reset import state_files

NAMES = sorted(path.parent.name for path in formula_minion.ROOT.glob("salt/*/clean.sls"))
SITE = {
    "cluster": "omega",
    "nodes": {"pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]}},
    "backup": {"bucket": "bucket"},
    "cache": {"packages": True, "images": True},
    "ingress": {
        "address": "10.0.0.20",
        "domain": "example.org",
        "acme": {"email": "me@example.org", "provider": "duckdns"},
    },
    "journal": {"max_use": "50M"},
    "monitoring": {"heartbeat": "url"},
    "system": {"swap": "zram"},
    "time": {"servers": ["10.0.0.9"]},
    "upgrades": {"security": True, "reboot": True},
}
# The Salt functions that the SLS files call at render time, and their results on a member of the cluster.
PROBES = {
    "file.file_exists": True,
    "file.read": "# Written by rpiomega",
    "cmd.which": "/usr/bin/docker",
    "cmd.run_stdout": "active",
    "cmd.retcode": 0,
}
SALTS_OWN = {"cmd", "file", "module", "pkg", "schedule", "service"}
SYSTEM_SERVICES = {"apt-daily.timer", "apt-daily-upgrade.timer", "avahi-daemon", "chrony", "systemd-timesyncd"}


@pytest.fixture(scope="module")
def functions(tmp_path_factory):
    opts = formula_minion.options(tmp_path_factory.mktemp("minion"))
    opts.update(id="pi1", grains={**salt.loader.grains(opts), "id": "pi1"})
    opts["pillar"] = {"rpiomega": SITE, "rpiomega_secrets": {"alerts": {}}}
    return salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))


def compiled(functions, sls, **options):
    chunks = functions["state.show_low_sls"](sls, **options)
    assert all(isinstance(chunk, dict) for chunk in chunks), chunks
    return chunks


@pytest.fixture(scope="module")
def clean(functions, tmp_path_factory):
    """The SLS `clean` as `rpiomega reset` stages it, for a node on which every probe at render time finds something."""
    board = Board(str(tmp_path_factory.mktemp("board")))
    files = state_files()
    for path in files:
        for probe, answer in PROBES.items():
            files[path] = re.sub(rf"salt\['{probe}'\]\([^)]*\)", repr(answer), files[path])
    StageStates(files).on(board).apply()
    return compiled(functions, "clean", localconfig=board.path(LOCAL_CONFIG))


def names(chunks, *functions):
    return {chunk["name"] for chunk in chunks if f"{chunk['state']}.{chunk['fun']}" in functions}


def test_clean_includes_every_clean_sls_in_a_safe_order(clean):
    order = list(dict.fromkeys(chunk["__sls__"].partition(".")[0] for chunk in clean))
    assert sorted([*order, "repo"]) == NAMES  # repo.clean has only a schedule, which needs a running minion
    assert order.index("swarm") == 0
    assert order.index("consul") < order.index("docker") > order.index("image_cache")


def test_only_leaving_the_cluster_needs_a_custom_state_and_its_failure_stops_the_run(clean):
    custom = {chunk["state"]: chunk.get("failhard") for chunk in clean if chunk["state"] not in SALTS_OWN}
    assert custom == {"swarm": True, "consul_agent": True}


def test_a_node_without_an_agent_needs_no_custom_state(functions):
    assert {chunk["state"] for chunk in compiled(functions, "clean")} <= SALTS_OWN


def test_clean_reverts_the_files_and_services_of_the_other_states(functions, clean):
    states = compiled(functions, ",".join(name for name in NAMES if name != "repo"))
    managed = names(states, "file.managed", "file.serialize", "dropin.in_force")
    removed = tuple(f"{path}/" for path in names(clean, "file.absent"))
    assert [path for path in managed if not f"{path}/".startswith(removed)] == []
    started = {name.removesuffix(".service") for name in names(states, "systemd_unit.running", "service.enabled")}
    stopped = {name.removesuffix(".service") for name in names(clean, "service.dead", "service.disabled")}
    assert started - stopped <= SYSTEM_SERVICES


def test_the_saved_routes_are_removed_after_the_daemon_that_writes_them_has_stopped(clean):
    (removal,) = [chunk for chunk in clean if chunk["name"] == saved_routes.PATH]
    (stop,) = [chunk for chunk in clean if chunk["name"] == "rpiomega-names"]
    assert {"service": stop["__id__"]} in removal["require"]


def test_the_renewal_timer_can_read_its_settings(functions):
    (chunk,) = [chunk for chunk in compiled(functions, "acme") if chunk["__id__"] == "acme.settings"]
    assert AcmeSettings(**chunk["dataset"]).domain == "example.org"


def test_clean_keeps_the_owners_data(clean):
    data = ["/var/lib/docker/volumes", "/etc/docker/daemon.json", "/etc/rpiomega/secrets/backup", "/srv/rpiomega-data"]
    removed = tuple(f"{path}/" for path in names(clean, "file.absent"))
    assert [path for path in data if f"{path}/".startswith(removed)] == []
