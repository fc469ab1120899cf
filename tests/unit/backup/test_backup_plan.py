"""The backup plan: which data is saved, skipped or refused. Pure decisions, without an engine."""

import datetime
import shutil
from dataclasses import replace

import pytest

from omega.backup import config_files, first_backup, retention
from omega.backup import facts as node_facts
from omega.backup.facts import BackupContainer, BackupFacts, PathInfo, Volume
from omega.backup.plan import plan
from omega.backup.restore import compare
from omega.backup.settings import BackupSettings
from omega.repository import catalog, manifest
from omega.repository.errors import RetryLimit, classify, timeout_error
from omega.system import files

FOLDER = PathInfo("folder")


def volume(name, **more):
    return Volume(name, path=f"/docker/volumes/{name}/_data", **more)


def container(name, *volumes, status="running", **labels):
    marks = {f"rpiomega.backup{key and '.' + key}": value for key, value in labels.get("labels", {}).items()}
    marks |= {"com.docker.swarm.service.name": labels["service"]} if "service" in labels else {}
    return BackupContainer(name * 8, name, status, labels=marks, volumes=volumes, exempt=labels.get("exempt", {}))


def facts(volumes=(), containers=(), paths=None, **more):
    found = {"/home": FOLDER, "/etc": FOLDER, **{item.path: FOLDER for item in volumes}, **(paths or {})}
    more.setdefault("mounts", {"/": "ext4"})
    return BackupFacts(tuple(volumes), tuple(containers), found, docker_root="/docker", **more)


def named(result):
    return {item.name: item for item in (*result.groups, *result.skipped, *result.failed)}


def modes(made, containers, **settings):
    result = plan(facts(made, containers), BackupSettings("pi1", **settings))
    return {item.name: item.mode for item in (*result.groups, *result.failed) if item.name.startswith("volume:")}


# -- the mode of a volume -----------------------------------------------------------------------------------


def test_a_volume_without_a_label_is_paused():
    assert modes([volume("db")], [container("a", "db")]) == {"volume:db": "pause"}


def test_the_site_overrides_labels():
    user = container("a", "db", labels={"": "no"})
    assert modes([volume("db")], [user], volumes={"db": "hot"}) == {"volume:db": "hot"}


def test_the_strictest_mode_of_several_containers_wins():
    users = [container("a", "db", labels={"": "hot"}), container("b", "db", labels={"": "pause"})]
    assert modes([volume("db")], users) == {"volume:db": "pause"}


def test_opt_out_applies_only_if_no_other_container_opts_in():
    users = [container("a", "db", labels={"": "no"}), container("b", "db", labels={"": "hot"})]
    assert modes([volume("db")], users) == {"volume:db": "hot"}
    assert "no" in named(plan(facts([volume("db")], users[:1]), BackupSettings("pi1")))["volume:db"].why


def test_the_consul_volume_belongs_to_the_consul_group_unless_configured():
    agent = BackupContainer("c" * 8, "rpiomega-consul", "running", labels={"rpiomega.spec": "1"}, volumes=("kv",))
    here = facts([volume("kv")], [agent])
    assert "volume:kv" not in named(plan(here, BackupSettings("pi1")))
    assert named(plan(here, BackupSettings("pi1", volumes={"kv": "hot"})))["volume:kv"].mode == "hot"
    shared = facts([volume("kv")], [agent, container("b", "kv")])
    assert named(plan(shared, BackupSettings("pi1")))["volume:kv"].mode == "pause"


def test_a_dump_replaces_several_volumes_only_if_the_owner_has_named_them():
    users = [container("app", "db", "uploads", labels={"": "dump", "dump": "sqlite3 .dump"})]
    known = facts([volume("db"), volume("uploads")], users)
    for chosen in ({}, {"db": "dump"}):
        group = named(plan(known, BackupSettings("pi1", volumes=chosen)))["volume:db"]
        assert (group.mode, group.paths) == ("pause", (volume("db").path, volume("uploads").path))
        assert "db, uploads" in group.warnings[0]
    assert modes(known.volumes, users, volumes={"uploads": "hot"}) == {"volume:db": "dump", "volume:uploads": "hot"}
    assert modes(known.volumes, users, volumes={"db": "dump", "uploads": "dump"}) == {"volume:db": "dump"}


def test_an_empty_second_volume_does_not_prevent_a_dump():
    made = [volume("db"), volume("spare")]
    known = facts(made, [container("a", "db", "spare", labels=DUMP)], {made[1].path: PathInfo("folder", empty=True)})
    group = named(plan(known, BackupSettings("pi1")))["volume:db"]
    assert (group.mode, group.warnings) == ("dump", ())


def test_a_label_error_warns_once_per_service_and_the_volume_is_saved():
    users = [container(f"wiki.{number}.x", "db", service="wiki", labels={"": "Pauze"}) for number in (1, 2)]
    group = named(plan(facts([volume("db")], users), BackupSettings("pi1")))["volume:db"]
    assert group.mode == "pause"
    (warning,) = group.warnings
    assert "Pauze" in warning and "service wiki" in warning


def test_a_label_error_is_one_line_even_with_a_dump():
    labels = [{"": "dump", "dump": "pg_dumpall"}, {"": "du\x1b[31m\nmp" + "x" * 500}]
    users = [container(name, "db", labels=given) for name, given in zip("ab", labels)]
    group = named(plan(facts([volume("db")], users), BackupSettings("pi1")))["volume:db"]
    (warning,) = group.warnings
    assert (group.mode, warning.isprintable(), len(warning) < 200) == ("dump", True, True)
    assert "container b" in warning


def test_containers_that_share_volumes_form_one_group():
    volumes = [volume(name) for name in ("a", "b", "c", "d")]
    users = [container("x", "a", "b"), container("y", "b", "c"), container("z", "d")]
    result = plan(facts(volumes, users), BackupSettings("pi1"))
    groups = {item.name: [one.name for one in item.volumes] for item in result.groups if item.volumes}
    assert groups == {"volume:a": ["a", "b", "c"], "volume:d": ["d"]}
    assert [item.name for item in named(result)["volume:a"].containers] == ["x", "y"]


# -- unavailable data ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("made", "why"),
    [
        (volume("v", options={"type": "nfs", "device": ":/share", "o": "addr=10.0.0.1"}), "another machine (nfs)"),
        (volume("v", options={"type": "cifs", "device": "//nas/share"}), "another machine (cifs)"),
        (volume("v", options={"type": "tmpfs", "device": "tmpfs"}), "in memory"),
        (volume("v", driver="rclone"), "driver rclone"),
        (volume("v", options={"type": "ext4", "device": "/dev/sda1"}), "only while a container uses it"),
        (volume("0" * 64), "anonymous"),
    ],
)
def test_a_volume_without_data_on_this_disk_is_skipped_with_the_reason(made, why):
    assert why in named(plan(facts([made]), BackupSettings("pi1")))[f"volume:{made.name}"].why


def test_a_volume_bound_to_a_directory_is_read_there():
    made = volume("v", options={"type": "none", "o": "bind", "device": "/mnt/usb/data"})
    result = plan(facts([made], paths={"/mnt/usb/data": FOLDER}), BackupSettings("pi1"))
    assert named(result)["volume:v"].paths == ("/mnt/usb/data",)
    lost = plan(facts([made]), BackupSettings("pi1"))
    assert "/mnt/usb/data is missing" in named(lost)["volume:v"].message


def test_a_volume_bound_to_a_directory_of_another_machine_is_skipped():
    made = volume("v", options={"type": "none", "o": "bind", "device": "/mnt/nas/data"})
    here = facts([made], paths={"/mnt/nas/data": FOLDER}, mounts={"/": "ext4", "/mnt/nas": "nfs4"})
    assert "another machine (nfs4)" in named(plan(here, BackupSettings("pi1")))["volume:v"].why


def test_a_disk_of_fstab_that_is_not_mounted_fails_by_name():
    here = facts(paths={"/mnt/usb": PathInfo("folder", empty=True)}, fstab_mounts=("/", "/mnt/usb"))
    result = plan(here, BackupSettings("pi1", paths=("/home", "/mnt/usb")))
    assert "mount /mnt/usb" in named(result)["files:/mnt/usb"].hint
    assert named(result)["files"].paths == ("/home",)


def test_a_mount_below_a_saved_directory_is_saved_or_named():
    mounts = {"/": "ext4", "/home/pi/nas": "fuse.sshfs", "/home/pi/usb": "ext4", "/home/pi/.cache": "tmpfs"}
    result = plan(facts(mounts=mounts), BackupSettings("pi1", paths=("/home",)))
    assert {item.name for item in result.skipped} == {"/home/pi/nas", "/home/pi/.cache"}
    assert {"/home/pi/nas", "/home/pi/.cache"} <= set(named(result)["files"].exclude)


def test_a_symlink_is_saved_with_its_target():
    here = facts(paths={"/data": PathInfo("folder", real="/mnt/usb/data")})
    assert named(plan(here, BackupSettings("pi1", paths=("/data",))))["files"].paths == ("/data", "/mnt/usb/data")


DISK = {"type": "none", "o": "bind", "device": "/mnt/usb/db"}


@pytest.mark.parametrize(
    ("made", "more"),
    [
        (volume("db", options=DISK), {"paths": {"/mnt/usb/db": PathInfo("folder", empty=True)}}),
        (volume("db"), {"mounts": {"/": "ext4", "/docker/volumes/db/_data": "ext4"}}),
    ],
)
def test_a_volume_on_a_disk_that_had_files_and_is_empty_now_fails(made, more):
    here = facts([made], **{"paths": {"/docker/volumes/db/_data": PathInfo("folder", empty=True)}, **more})
    assert named(plan(here, BackupSettings("pi1")))["volume:db"].paths
    assert (
        "its last snapshot has 7 files"
        in named(plan(here, BackupSettings("pi1"), {"volume:db": 7}))["volume:db"].message
    )


def test_a_volume_whose_directory_is_a_symlink_fails_instead_of_saving_only_the_link():
    here = facts([volume("db")], paths={"/docker/volumes/db/_data": PathInfo("folder", real="/mnt/usb/db")})
    assert [item.name for item in plan(here, BackupSettings("pi1")).failed] == ["volume:db"]


def test_a_volume_in_dockers_own_directory_may_be_empty_now():
    here = facts([volume("inbox")], paths={"/docker/volumes/inbox/_data": PathInfo("folder", empty=True)})
    assert named(plan(here, BackupSettings("pi1"), {"volume:inbox": 7}))["volume:inbox"].paths


@pytest.mark.parametrize(
    ("kind", "saved"),
    [("fuse.mergerfs", True), ("fuseblk", True), ("fuse.rclone", False), ("nfs4", False), ("tmpfs", False)],
)
def test_a_configured_path_is_saved_or_fails(kind, saved):
    here = facts(paths={"/mnt/pool": FOLDER}, mounts={"/": "ext4", "/mnt/pool": kind})
    result = plan(here, BackupSettings("pi1", paths=("/home", "/mnt/pool")))
    assert ("/mnt/pool" in named(result)["files"].paths, not result.failed, result.skipped) == (saved, saved, ())


def test_paths_of_the_site_and_of_one_node_are_added_to_home_and_etc():
    site = {"nodes": {"pi1": {"backup": {"paths": ["/mnt/usb"]}}, "pi2": {}}}
    assert config_files.backup_paths("pi1", site, {"paths": ["/srv"]}) == ["/home", "/etc", "/srv", "/mnt/usb"]
    assert config_files.backup_paths("pi2", site, {"paths": [], "exclude": ["/home"]}) == ["/etc"]


# -- bind mounts --------------------------------------------------------------------------------------------


def bind(path):
    return Volume(path, path=path, disk="/")


def test_skipped_data_has_a_hint_unless_the_owner_excluded_it():
    mounts = {"/": "ext4", "/mnt/nas": "nfs4", "/home/pi/nas": "cifs", "/home/pi/known": "cifs"}
    paths = ("/mnt/nas/a", "/mnt/nas/b", "/home/pi/cache", "/srv/no", "/srv/app.sock")
    user = container("a", *paths, exempt={"/mnt/nas/b": "shared", "/home/pi/cache": "disposable"})
    here = facts(
        [*map(bind, paths)],
        [user],
        {**dict.fromkeys(paths, FOLDER), "/srv/app.sock": PathInfo("special")},
        mounts=mounts,
    )
    result = plan(here, BackupSettings("pi1", exclude=("/home/pi/known",), volumes={"/srv/no": "no"}))
    assert {one.name for one in result.skipped if one.hint} == {"volume:/mnt/nas/a", "/home/pi/nas"}
    assert (len(result.skipped), [one.name for one in result.groups], result.failed) == (6, ["files"], ())
    assert "/home/pi/cache" in named(result)["files"].exclude


def test_a_disposable_mount_of_a_whole_home_does_not_take_it_out_of_the_backup():
    user = container("a", "/home/pi", exempt={"/home/pi": "disposable"})
    assert "/home/pi" not in named(plan(facts([bind("/home/pi")], [user]), BackupSettings("pi1")))["files"].exclude


def test_nested_bind_mounts_share_a_pause_and_a_disk_below_them_has_its_own_snapshot():
    made = [bind("/srv"), bind("/srv/app")]
    users = [container("a", "/srv"), container("b", "/srv/app")]
    found = named(plan(facts(made, users, mounts={"/": "ext4", "/srv/usb": "ext4"}), BackupSettings("pi1")))
    outer, disk = found["volume:/srv"], found["volume:/srv/usb"]
    assert (outer.paths, outer.containers, "/srv/usb" in outer.exclude) == (("/srv",), tuple(users), True)
    assert (disk.mode, disk.paths, disk.containers) == ("pause", ("/srv/usb",), (users[0],))


def test_a_dump_does_not_replace_other_bind_mounts():
    made = [volume("db"), bind("/srv/db.conf"), bind("/srv/uploads")]
    user = container("a", *(one.name for one in made), labels={"": "dump", "dump": "x"})
    here = facts(made, [user], {"/srv/db.conf": PathInfo("file")})
    found = named(plan(here, BackupSettings("pi1")))
    assert found["volume:/srv/db.conf"].paths and "/srv/uploads" in found["volume:db"].paths
    found = named(plan(here, BackupSettings("pi1", volumes={"/srv/uploads": "hot"})))
    assert found["volume:/srv/uploads"].paths and not found["volume:db"].warnings


def test_a_manager_knows_the_bind_mounts_of_a_service_without_tasks_and_a_deleted_one_is_forgotten():
    mounts = [{"Type": "bind", "Source": "/srv/app", "Target": "/data"}]
    spec = {"Labels": {"rpiomega.backup": "hot"}, "TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}
    made = node_facts._bind_mounts([], [spec], ["/srv/old"], ["/"])
    result = plan(facts(made, paths={"/srv/old": PathInfo("missing")}), BackupSettings("pi1"), binds={"/srv/old": "/"})
    assert (named(result)["volume:/srv/app"].mode, result.failed, result.binds) == ("hot", (), {"/srv/app": "/"})


def test_managers_save_the_swarm_and_the_master_its_secrets_and_consul():
    paths = {"/docker/swarm": FOLDER, "/etc/salt": FOLDER, "/etc/rpiomega/secrets": FOLDER}
    result = plan(facts(paths=paths, manager=True), BackupSettings("pi1", master=True))
    assert [item.name for item in result.groups] == ["files", "swarm", "salt", "consul"]
    assert named(result)["salt"].paths == ("/etc/salt", "/etc/rpiomega/secrets")


def test_a_manager_that_awaits_its_demotion_does_not_save_the_swarm():
    result = plan(facts(paths={"/docker/swarm": FOLDER}, manager=True), BackupSettings("pi1", roles=("worker",)))
    assert ([item.name for item in result.groups], [item.name for item in result.skipped]) == (["files"], ["swarm"])


@pytest.mark.parametrize("unlocked", [True, False])
def test_autolock_fails_the_backup_because_the_swarm_cannot_be_restored(unlocked):
    result = plan(facts(paths={"/docker/swarm": FOLDER}, manager=unlocked, autolocked=True), BackupSettings("pi1"))
    assert [item.name for item in result.failed] == ["autolock"]
    assert ("swarm" in named(result)) is unlocked


def test_the_repositorys_own_password_is_never_saved():
    assert "/etc/rpiomega/backup" in named(plan(facts(), BackupSettings("pi1")))["files"].exclude


# -- dumps --------------------------------------------------------------------------------------------------


DUMPS = {"": "dump", "dump": "x"}


@pytest.mark.parametrize(
    ("users", "cause"),
    [
        ([container("a", "db", labels={"": "dump"})], "rpiomega.backup.dump"),
        ([container("a", "db", status="exited", labels=DUMPS), container("b", "db")], "container a is exited"),
    ],
)
def test_a_dump_without_a_container_to_run_it_fails_early(users, cause):
    assert cause in named(plan(facts([volume("db")], users), BackupSettings("pi1")))["volume:db"].message


def test_the_files_of_a_stopped_database_are_saved_instead_of_its_dump():
    stopped = container("a", "db", status="exited", labels=DUMPS)
    group = named(plan(facts([volume("db")], [stopped]), BackupSettings("pi1")))["volume:db"]
    assert (group.mode, group.paths) == ("pause", ("/docker/volumes/db/_data",))
    assert "container a is exited" in group.warnings[0]


# -- restic's exit codes ------------------------------------------------------------------------------------


ASKED = "\nIs there a repository at the following location?\ns3:https://s3.example/timeout-403/hosts/pi1"


@pytest.mark.parametrize(
    ("code", "message", "kind"),
    [
        (10, "Fatal: repository does not exist: unable to open config file", "no_repository"),
        (11, "unable to create lock in backend: repository is already locked by PID 7", "locked"),
        (12, "Fatal: wrong password or no key found", "wrong_password"),
        (1, "Stat: Access Denied.", "denied"),
        (10, f"Fatal: unable to open config file: Stat: Access Denied.{ASKED}", "denied"),
        (10, f"Fatal: repository does not exist: Stat: The specified key does not exist.{ASKED}", "no_repository"),
        (1, "Stat: 401 Unauthorized", "denied"),
        (1, "The provided token has expired", "denied"),
        (1, "Save(<data/1>): 403 Forbidden: storage cap exceeded", "capped"),
        (1, "Save(<data/1>): 503 Service Unavailable", "busy"),
        (1, "Save(<data/1>): Please reduce your request rate. SlowDown", "busy"),
        (1, 'Get "https://s3.example": dial tcp: lookup s3.example: no such host', "unreachable"),
        (1, "RequestTimeTooSkewed: The difference between the request time and the current time is too large", "clock"),
        (1, "write /repo/data/b6-tmp: no space left on device", "no_space"),
        (1, "Fatal: repository contains errors", "damaged"),
        (130, "interrupted", "killed"),
        (-9, "", "killed"),
        (77, "a code of tomorrow", "bad_request"),
    ],
)
def test_each_restic_exit_has_a_kind_and_a_cause(code, message, kind):
    failure = classify(code, [], [{"message_type": "exit_error", "code": code, "message": message}])
    assert failure.kind == kind
    assert failure.message
    assert "\n" not in str(failure)


def test_unreadable_files_are_reported_and_a_path_that_is_missing_is_no_success():
    events = [{"message_type": "error", "item": "/a/b", "error": {"message": "open /a/b: permission denied"}}]
    assert classify(3, [], events).kind == "unreadable"
    assert "/a/b" in str(classify(3, [], events))
    assert classify(0, ["/gone does not exist, skipping"], []).kind == "missing_path"
    assert classify(0, [], []) is None


def test_a_restic_that_retries_for_too_long_fails_with_what_it_retried():
    seen = "Load(<config>) returned error, retrying after 1s: dial tcp 10.0.0.1:443: connect: connection refused"
    assert timeout_error(60, [seen]).kind == "unreachable"


@pytest.mark.parametrize(
    ("why", "tolerated", "too_late", "kind"),
    [
        ("Stat: 401 Unauthorized", (0, 15, 29), 31, "denied"),
        ("503 Service Unavailable", (0, 100, 200, 299), 301, "busy"),
        ("dial tcp: connect: connection refused", (0, 100, 200, 299), 301, "unreachable"),
    ],
)
def test_repeated_failures_are_limited(why, tolerated, too_late, kind):
    line = "Stat(<config/>) returned error, retrying after 1m0.5s: " + why
    limit = RetryLimit()
    assert [limit.exceeded(line, moment) for moment in tolerated] == [None] * len(tolerated)
    assert limit.exceeded(line.replace("<config/>", "<data/1>"), too_late) is None  # its first time
    assert limit.exceeded(line, too_late).kind == kind
    assert limit.exceeded(line, 5000) is None  # it worked meanwhile


@pytest.mark.parametrize(
    ("response", "kind"),
    [("(507): 507 Insufficient Storage", "no_space"), ("(500): 500 Internal Server Error", "busy")],
)
def test_a_full_or_read_only_disk_is_not_retried(response, kind):
    line = f"Save(<lock/35f962abf8>) returned error, retrying after 1s: unexpected HTTP response {response}"
    assert RetryLimit().exceeded(line, 0).kind == kind


def test_a_full_card_that_has_no_room_for_the_cache_is_not_retried():
    cause = "Copy: write /var/cache/rpiomega/restic/5639/snapshots/62/tmp-3158384401: no space left on device"
    line = f"Load(<snapshot/62dabc56c1>, 0, 0) returned error, retrying after 1.104943819s: {cause}"
    assert RetryLimit().exceeded(line, 0).kind == "no_space"


# -- the manifest's sample ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "path", "out"),
    [
        ("/home/pi/x", "/home/pi/x/y", True),
        ("/home/pi/x", "/srv/home/pi/x", False),
        ("*.tmp", "/home/a.tmp", True),
        ("node_modules", "/home/a/node_modules/b", True),
        ("node_modules", "/home/a/node_modules2", False),
        ("/home/*/cache", "/home/pi/cache", True),
        ("/home/*/cache", "/home/a/b/cache", False),
        ("/home/**/cache", "/home/a/b/cache", True),
        ("a\\*b", "/home/a*b", True),
        ("a\\*b", "/home/axb", False),
        ("[z-a]", "/home/z", False),
        ("[", "/home/[", True),
    ],
)
def test_sample_patterns_match_as_in_restic(pattern, path, out):
    assert manifest.exclude_matcher([pattern])(path) is out


def test_a_negated_pattern_reincludes_files():
    out = manifest.exclude_matcher(["*.txt", "!keep.txt", "/home/x"])
    assert [out(f"/home/{name}") for name in ("a.txt", "keep.txt", "x/keep.txt", "b")] == [True, False, True, False]


def test_the_sample_is_bounded_and_counts_everything(tmp_path):
    for number in range(manifest.MAX_SAMPLE_FILES + 50):
        (tmp_path / f"f{number}").write_text("x" * number)
    found = manifest.scan([str(tmp_path)])
    assert found["counts"]["files"] == manifest.MAX_SAMPLE_FILES + 50
    assert len(found["sample"]) == manifest.MAX_SAMPLE_FILES


def test_a_file_that_changed_is_read_again_at_rest(tmp_path):
    one = tmp_path / "one"
    one.write_text("old")
    sample = manifest.scan([str(tmp_path)])["sample"]
    one.write_text("newer")
    assert manifest.rehash(sample)[0]["size"] == 5
    one.unlink()
    assert manifest.rehash(sample) == []


# -- regressions: silent data loss -------------------------------------------------------------------------

DUMP = {"": "dump", "dump": "pg_dumpall"}


def test_each_of_two_databases_that_share_a_volume_is_dumped():
    """One dump for both left the other database in no snapshot, and the run reported success."""
    users = [
        container("postgres", "certs", "pg", labels=DUMP),
        container("mariadb", "certs", "wiki", labels={"": "dump", "dump": "mariadb-dump"}),
    ]
    result = plan(facts([volume("certs"), volume("pg"), volume("wiki")], users), BackupSettings("pi1"))
    found = {item.name: (item.mode, item.dump) for item in result.groups if item.volumes}
    assert found == {
        "volume:certs": ("hot", ""),
        "volume:pg": ("dump", "pg_dumpall"),
        "volume:wiki": ("dump", "mariadb-dump"),
    }


def test_tasks_of_one_database_service_are_dumped_once():
    users = [container(name, "pg", "wal", labels=DUMP) for name in ("pg.1", "pg.2")]
    chosen = {"pg": "dump", "wal": "dump"}
    assert modes([volume("pg"), volume("wal")], users, volumes=chosen) == {"volume:pg": "dump"}


def test_a_database_that_was_deployed_again_is_still_one():
    """The task before has ended, with an anonymous volume of its own."""
    before, now = "1" * 64, "2" * 64
    users = [
        container("mongo.1", "mongo", before, status="exited", labels=DUMP),
        container("mongo.2", "mongo", now, labels=DUMP),
    ]
    made = [volume("mongo"), volume(before), volume(now)]
    assert modes(made, users) == {"volume:mongo": "dump"}


def test_a_database_is_dumped_also_if_another_one_mounts_its_only_volume():
    users = [
        container("pg", "pg", labels=DUMP),
        container("app", "pg", "data", labels={"": "dump", "dump": "app-dump"}),
    ]
    groups = plan(facts([volume("pg"), volume("data")], users), BackupSettings("pi1")).groups
    assert {item.name: item.dump for item in groups if item.volumes} == {
        "volume:pg": "pg_dumpall",
        "volume:data": "app-dump",
    }


@pytest.mark.parametrize("status", ["running", "exited"])
def test_a_third_container_mounting_both_volumes_drops_no_database(status):
    users = [
        container("pga", "a", labels=DUMP),
        container("pgb", "b", status=status, labels=DUMP),
        container("files", "a", "b"),
    ]
    found = named(plan(facts([volume("a"), volume("b")], users), BackupSettings("pi1")))
    assert found["volume:a"].containers[0].name == "pga"
    if status == "running":
        assert found["volume:b"].containers[0].name == "pgb"
    else:
        assert "container pgb is exited, so its dump command cannot run" in found["volume:b"].message


def test_databases_with_the_same_command_and_a_shared_volume_are_distinct():
    users = [container("app", "pg", "zdata", labels=DUMP), container("pg", "pg", labels=DUMP)]
    groups = plan(facts([volume("pg"), volume("zdata")], users), BackupSettings("pi1")).groups
    assert {item.name: item.containers[0].name for item in groups if item.volumes} == {
        "volume:pg": "pg",
        "volume:zdata": "app",
    }


def test_two_databases_with_data_of_their_own_are_both_dumped_though_all_else_is_equal():
    """They share their certificates and the command; one was mistaken for a task of the other."""
    data = ["1" * 64, "2" * 64]
    users = [container(name, "certs", one, labels=DUMP) for name, one in zip(("shop", "wiki"), data, strict=True)]
    groups = plan(facts([volume("certs"), *map(volume, data)], users), BackupSettings("pi1")).groups
    assert {one.containers[0].name for one in groups if one.dump} == {"shop", "wiki"}


def test_a_library_is_not_paused_and_follows_the_database_that_names_its_files(monkeypatch):
    made = [volume("albums"), volume("db")]
    here = facts(made, [container("a", "albums", "db")], libraries=(made[0].path,))
    groups = [(item.name, item.mode) for item in plan(here, BackupSettings("pi1")).groups if item.volumes]
    assert groups == [("volume:db", "pause"), ("volume:albums", "hot")]
    monkeypatch.setattr("omega.apps.model.naming.folder_of", lambda app: "db")
    first = first_backup.in_order([item for item in plan(here, BackupSettings("pi1")).groups if item.volumes], "a")
    assert [item.name for item in first] == ["volume:db", "volume:albums"]
    labelled = replace(here, containers=(container("a", "albums", "db", labels={"": "pause"}),))
    assert [item.mode for item in plan(labelled, BackupSettings("pi1")).groups if item.volumes] == ["pause"]


def test_the_disk_of_a_symlink_target_must_be_mounted():
    """An empty mount point on the card was saved instead, and the run reported success."""
    here = facts(paths={"/home": PathInfo("folder", empty=True, real="/mnt/ssd/home")}, fstab_mounts=("/", "/mnt/ssd"))
    assert "/mnt/ssd" in named(plan(here, BackupSettings("pi1", paths=("/home",))))["files:/home"].message


def test_an_offline_nas_is_not_a_failure(tmp_path):
    fstab = {"/home/pi/nas": ("nfs", ["nofail"]), "/mnt/usb": ("ext4", [])}
    mounts = node_facts._resolve_automounts({"/": "ext4"}, fstab)
    assert mounts == {"/": "ext4", "/home/pi/nas": "nfs"}
    result = named(plan(facts(mounts=mounts, fstab_mounts=("/home/pi/nas",)), BackupSettings("pi1", paths=("/home",))))
    assert "on another machine" in result["/home/pi/nas"].why
    assert "files:/home/pi/nas" not in result


def test_a_missing_disk_fails_only_its_own_data():
    result = named(plan(facts(fstab_mounts=("/home/pi/usb",)), BackupSettings("pi1", paths=("/home", "/etc"))))
    assert result["files"].paths == ("/home", "/etc")
    assert "/home/pi/usb" in result["files"].exclude
    assert "not mounted" in result["files:/home/pi/usb"].message


def test_a_group_is_named_after_a_named_volume():
    anonymous = "3" * 64
    users = [container("mongo", anonymous, "mongo_data")]
    assert modes([volume(anonymous), volume("mongo_data")], users) == {"volume:mongo_data": "pause"}


@pytest.mark.parametrize(
    ("days", "more", "forgotten"),
    [
        (100, {}, False),
        (400, {}, True),
        (400, {"tags": ["rpiomega", f"group=volume:{'4' * 64}", f"volume={'4' * 64}", "volume=mongo_data"]}, False),
    ],
)
def test_groups_of_anonymous_volumes_expire(days, more, forgotten):
    """Such a group may have the last backup of a named volume: its name was that of the first one."""
    now = 2_000_000_000.0
    when = datetime.datetime.fromtimestamp(now - days * 86400, datetime.timezone.utc).isoformat()
    rows = [
        {
            "id": name,
            "time": when,
            "tags": ["rpiomega", f"group=volume:{volume}", f"volume={volume}"],
            "paths": [f"/docker/volumes/{volume}/_data"],
            **(more if name == "a" else {}),
        }
        for name, volume in (("a", "4" * 64), ("b", "db"))
    ]
    keep = {"daily": 7, "weekly": 4, "monthly": 6}
    assert ["forget", "a"] not in retention.plan(rows, keep, now), "the node has been off since then"
    newer = datetime.datetime.fromtimestamp(now - 3600, datetime.timezone.utc).isoformat()
    rows.append({**rows[1], "id": "c", "time": newer})
    calls = retention.plan(rows, keep, now)
    assert (["forget", "a"] in calls) == forgotten
    assert any("rpiomega,group=volume:db" in call for call in calls)


def test_fstab_is_read_as_mount_reads_it(tmp_path):
    (tmp_path / "fstab").write_text("LABEL=usb /mnt/usb/ ext4 defaults,nofail 0 2\nnas:/a /mnt/nas nfs noauto 0 0\n")
    assert node_facts.read_fstab(str(tmp_path / "fstab")) == {"/mnt/usb": ("ext4", ["defaults", "nofail"])}
    (tmp_path / "fstab").write_text("LABEL=usb /mnt/usb ext4 noauto,x-systemd.automount 0 2\n")
    assert list(node_facts.read_fstab(str(tmp_path / "fstab"))) == ["/mnt/usb"], "mounted when somebody looks"


@pytest.mark.parametrize("end", ["", "/"])
def test_a_bind_is_saved_where_its_device_leads(tmp_path, end):
    (tmp_path / "disk").mkdir()
    (tmp_path / "data").symlink_to(tmp_path / "disk")
    options = {"type": "none", "o": "bind", "device": f"{tmp_path}/data{end}"}
    found = node_facts._parse_volume({"Name": "x", "Driver": "local", "Options": options, "Mountpoint": "/docker/x"})
    assert node_facts.volume_path(found) == str(tmp_path / "disk")


def test_a_restored_link_to_the_present_data_proves_nothing(tmp_path):
    live, root = tmp_path / "live", tmp_path / "root"
    (live / "data").mkdir(parents=True)
    (live / "data/book").write_text("x" * 100)
    (root / str(live)[1:]).mkdir(parents=True)
    (root / str(live)[1:] / "data").symlink_to(live / "data")
    entry = {"path": f"{live}/data/book", "size": 100, "sha256": files.sha256(str(live / "data/book"))}
    made = {"mode": "pause", "time": 0, "sample": [entry], "counts": {"files": 1, "bytes": 100}}
    assert "symlink" in compare.with_manifest(made, str(root), [f"{live}/data"])[0]


def test_a_home_on_another_disk_is_compared_at_its_link_target(tmp_path):
    """/home -> /mnt/ssd/home: the link is saved, and so is the directory, under its own name."""
    live, root = tmp_path / "live", tmp_path / "root"
    (live / "ssd").mkdir(parents=True)
    (live / "ssd/book").write_text("x" * 100)
    (live / "home").symlink_to(live / "ssd")
    saved = root / str(live)[1:]
    shutil.copytree(live, saved, symlinks=True)
    (entry,) = manifest.scan([f"{live}/home"])["sample"]
    made = {"mode": "pause", "sample": [entry], "counts": {"files": 1, "bytes": 100}}
    assert compare.with_manifest(made, str(root), [f"{live}/home"]) == []
    (saved / "ssd/book").write_text("y" * 100)
    shutil.copystat(live / "ssd/book", saved / "ssd/book")
    assert "checksum" in compare.with_manifest(made, str(root), [f"{live}/home"])[0]


@pytest.mark.parametrize(
    ("tags", "has"),
    [
        (["group=volume:db_conf", "volume=db_conf", "volume=db_data"], True),
        (["group=volume:db_conf", "volume=db_conf"], False),
    ],
)
def test_a_dump_is_found_by_each_of_its_volumes(tags, has):
    """By its group alone, an older save of the other volume was taken, and put over the restored dump."""
    assert catalog.has_volume({"tags": tags, "paths": ["/var/lib/rpiomega/backup/dumps/x/dump"]}, "db_data") is has


def test_a_bind_mount_in_a_system_location_warns_until_the_site_names_it():
    known = facts([Volume("/etc/pihole", path="/etc/pihole")], [container("a", "/etc/pihole")])
    (warning,) = named(plan(known, BackupSettings("pi1")))["volume:/etc/pihole"].warnings
    assert "backup.volumes" in warning
    of_app = replace(known, containers=(replace(known.containers[0], labels={"rpiomega.app": "pihole"}),))
    assert named(plan(of_app, BackupSettings("pi1")))["volume:/etc/pihole"].warnings == ()
    settings = BackupSettings("pi1", volumes={"/etc/pihole": "pause"})
    assert named(plan(known, settings))["volume:/etc/pihole"].warnings == ()
