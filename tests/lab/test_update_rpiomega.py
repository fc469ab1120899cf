"""An earlier release sets a cluster up, and the working tree updates it as docs/how-to/nodes.md says.

The tests are steps, in their order. Both commands come from wheels.
"""

import time

import commands
import earlier_release
import installed
import pytest
from earlier_release import FILMS, LIBRARY, Workstation
from lab_cluster import Cluster

from omega.apps.model.naming import APP_LABEL
from omega.apps.records import record_store
from omega.system import layout
from rpiomega import __version__
from rpiomega_lab import diary, engine, household, ingress, remote
from tests import saved_labs

pytestmark = [pytest.mark.long, pytest.mark.step]
# The working tree may still have the earlier release's number.
NEW_VERSION = f"{__version__}.post1"
FIRST = next(iter(earlier_release.RELEASES))


@pytest.fixture(scope="module", params=earlier_release.RELEASES)
def commit(request):
    return request.param


@pytest.fixture(scope="module")
def old(commit, tmp_path_factory):
    program = installed.install(tmp_path_factory.mktemp("old"), commit=commit)
    with saved_labs.reserved(earlier_release.lab_name(commit)):
        yield earlier_release.start(commit, program)


@pytest.fixture(scope="module")
def new(old, tmp_path_factory):
    return Workstation(old.lab, installed.install(tmp_path_factory.mktemp("new"), version=NEW_VERSION))


def start_times(cluster):
    """Return node -> the containers of the apps and of the stack, with their start times."""
    labels = f"{APP_LABEL} com.docker.stack.namespace={household.STACK}"
    listing = f"for label in {labels}; do sudo docker ps -q --filter label=$label; done"
    script = f"{listing} | xargs -r sudo docker inspect -f '{{{{.Name}}}} {{{{.State.StartedAt}}}}' | sort"
    return remote.run_everywhere(cluster.lab, script)


def answer(cluster, *arguments):
    return commands.parsed(cluster.rpiomega(*arguments, "--json"))


def findings(cluster):
    return answer(cluster, "status")["findings"]


def replica(cluster):
    (row,) = answer(cluster, "ps", diary.APP)
    return row["replica"]


def check_name_of_films(cluster):
    address = cluster.lab.address(ingress.HOST)
    cluster.wait("https://cinema.local", lambda: ingress.get(address, "cinema.local", cluster.lab.ca_file, timeout=5))


def test_the_new_command_reads_the_old_cluster_and_asks_for_an_apply(new):
    assert "formula-older" in str(findings(new))
    new.must("ca", "--out", str(new.lab.ca_file))
    assert replica(new)["standby"]
    assert len(answer(new, "history", FILMS)) >= 2
    refused = new.rpiomega("restart", household.APP)
    assert (refused.returncode, "rpiomega apply" in refused.stderr) == (1, True)


@pytest.mark.set_up
def test_an_apply_restarts_no_app_and_loses_no_write(new):
    household.check(new.lab)
    before = start_times(new)
    assert all(name in str(before) for name in (diary.APP, household.APP, household.STACK, FILMS))
    client = diary.Client(new.lab)
    try:
        client.await_write()
        new.must("apply")
        applied = time.monotonic()

        def has_a_later_copy():
            age = replica(new)["copy_age"]
            return age is not None and age < time.monotonic() - applied - 10  # `ps` itself takes some seconds

        new.wait("the standby to get a copy from the new daemon", has_a_later_copy)
        assert (client.missing(), client.changes()) == ([], [])
    finally:
        client.stop()
    household.check(new.lab)
    household.check_by_name(new.lab)
    check_name_of_films(new)
    assert start_times(new) == before


def test_the_apps_units_run_and_the_former_ones_are_gone(new):
    remote.run_everywhere(new.lab, "systemctl is-active rpiomega-apps.target")
    listing = "systemctl list-units --all --plain --no-legend 'rpiomega*'; ls /etc/systemd/system /var/lib/rpiomega"
    for text in remote.run_everywhere(new.lab, f"sudo sh -c {remote.quote(listing)}").values():
        assert ("needs" in text, " failed " in text) == (False, False), text


def test_the_drill_of_the_old_backups_passes_and_nothing_is_wrong(new):
    assert f"{household.APP} started from" in new.must("backup", "drill")
    new.must("verify")
    assert findings(new) == []


def test_older_commands_refuse(old):
    checkout = Cluster(old.lab)  # older than NEW_VERSION too
    for refused in (old.rpiomega("apply"), checkout.rpiomega("stop", household.APP), checkout.rpiomega("up")):
        assert (refused.returncode, NEW_VERSION in refused.stderr) == (1, True)
    assert "formula-newer" in str(findings(checkout))


def test_the_kept_data_and_the_history_are_there(new):
    pages = {}
    for item in answer(new, "kept", "ls", FILMS):
        if item["reason"] in ("moved", "before-restore"):
            pages[item["reason"]] = new.on(item["node"], f"find {item['path']} -name index.html -exec cat {{}} +")
    assert pages == {"moved": "before-the-move", "before-restore": "only-copy"}
    new.must("rollback", FILMS, "1", "--with-data", "--yes")
    assert new.read_page() == "first-version"


def test_a_deployment_keeps_the_options_and_what_was_out_of_the_backups_stays_out(new, commit):
    new.must("deploy", str(new.films), "--retry", "--new-data-path", "--yes")
    check_name_of_films(new)
    assert list(new.salt(new.master, "app.auto_update", "test=True")) == [FILMS]
    new.must("backup", "now")
    is_saved = LIBRARY in str(answer(new, "backup", "list"))
    assert is_saved == (commit != FIRST)


def test_a_damaged_record_is_a_finding_and_its_hint_repairs_it(new):
    before = start_times(new)
    new.on(new.master, f"truncate -s 100 {record_store.path(layout.SECRETS, FILMS)}")
    for command in (("deploy", str(new.films)), ("update", FILMS), ("backup", "list", "--app", FILMS), ("doctor",)):
        refused = new.rpiomega(*command)
        assert (refused.returncode, "damaged" in refused.stdout + refused.stderr) == (1, True)
    new.must("history", household.APP)
    (finding,) = findings(new)
    new.must(*finding["hint"].split()[1:])
    assert (findings(new), start_times(new)) == ([], before)


def test_the_old_kit_and_the_old_backup_restore_an_app(old, new):
    new.must("backup", "kit", "--check", old.kit)
    new.must("restore", "app", household.APP, "--at", old.backed_up, "--yes")
    with pytest.raises(engine.LabError, match="orders lacks"):
        household.check(new.lab)
    new.expect_the_writes_of_the_backup()
    household.check(new.lab)


def test_the_old_replica_takes_the_app_over(new):
    client = diary.Client(new.lab)
    try:
        client.await_write()
        standby = replica(new)["standby"]
        new.must("move", diary.APP, "--to", standby, "--yes")
        assert (client.await_write().node, client.missing()) == (standby, [])
    finally:
        client.stop()


def test_the_old_backup_restores_the_whole_cluster(old, new, commit):
    new.new_cards(*new.names)
    new.forget_host_keys(*new.names)
    if commit == FIRST:  # no backup has the library, and its app does not start without it
        remote.run_everywhere(new.lab, f"sudo mkdir {LIBRARY} && echo film | sudo tee {LIBRARY}/one.mkv")
    new.must("restore", "cluster", "--from", old.kit, "--at", old.backed_up, *new.admin_key, timeout=3000)
    new.expect_the_writes_of_the_backup()
    household.check(new.lab)
    assert new.read_page() == "backed-up"
    check_name_of_films(new)
    assert len(answer(new, "history", FILMS)) >= 2
    new.wait("the replicated app", lambda: diary.answers_by_name(new.lab))
