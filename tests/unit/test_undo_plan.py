"""What goes from a board and what becomes what it was: decisions from plain facts."""

import fnmatch
import re
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from omega.core import edited, mounts
from omega.core.undo import act, look, record, rest
from omega.core.undo.concerns import BOOTSTRAP, CONCERNS
from omega.core.undo.plan import Facts, decide
from omega.core.undo.record import Record, Text
from omega.core.undo.system import UndoError
from rpiomega.node import files as node_files
from rpiomega.node.board import Board
from rpiomega.node.steps.before import Before
from rpiomega.node.steps.master_restore import MasterFile, MasterRestore

ROOT = Path(__file__).resolve().parents[2]
BEFORE = Record(
    taken=1.0,
    packages=["bash", "git"],
    units={"apt-daily.timer": "disabled", "ssh.service": "enabled"},
    users=["pi"],
    groups={"pi": [], "video": ["pi"]},
    paths={"/etc/salt": "", "/var/lib/mine/x": ""},
    texts={"/etc/fstab": Text("old\n"), "/etc/hosts": Text("127.0.0.1 localhost\n")},
)


def facts(**more):
    return Facts(record=BEFORE, **more)


def test_what_was_there_before_stays():
    seen = facts(there=("/etc/salt", "/var/cache/salt", "/etc/salt/minion.d/rpiomega.conf"))
    made = decide(["salt"], seen)
    assert made.files == ["/etc/salt/minion.d/rpiomega.conf"]
    assert made.leftovers == ["/var/cache/salt"]


def test_without_a_record_only_what_is_surely_ours_goes():
    there = ("/etc/salt", "/opt/rpiomega")
    for nothing in (None, replace(BEFORE, late=True), Record(kept=["/data"])):
        made = decide(["salt"], Facts(record=nothing, there=there, users=frozenset({"salt"})))
        assert (made.files, made.leftovers, made.accounts) == (["/opt/rpiomega"], [], [])


def test_an_edited_file_goes_back_unless_its_owner_has_edited_it_since():
    texts = {"/etc/fstab": Text("ours\n"), "/etc/hosts": Text("theirs\n"), "/etc/timezone": Text("ours, new\n")}
    made = decide(["board"], facts(texts=texts, untouched=frozenset({"/etc/fstab", "/etc/timezone"})))
    assert made.texts == {"/etc/fstab": Text("old\n"), "/etc/timezone": None}
    assert made.theirs == ["/etc/hosts"]


def test_data_stays_until_a_flag_says_otherwise():
    found = {"/var/lib/docker": "Docker's data: 1 volume (db)", "/var/lib/containerd": ""}
    kept = decide(["docker"], facts(data=found))
    assert (kept.kept, kept.data) == ({"/var/lib/docker": "Docker's data: 1 volume (db)"}, [])
    assert kept.leftovers == ["/var/lib/containerd"]
    assert decide(["docker"], facts(data=found), delete_data=True).data == ["/var/lib/docker"]


def test_the_masters_secrets_of_the_whole_cluster_go_only_with_the_master():
    """After `consul.clean` on the master it made a new authority, and the other nodes refused their states."""
    secrets = "/etc/rpiomega/secrets/consul"
    there = (secrets, "/etc/rpiomega/consul")
    states = [name for name in CONCERNS if name not in BOOTSTRAP]
    for names in (["consul"], states):
        patterns = [pattern for name in names for pattern in CONCERNS[name].files]
        seen = facts(there=tuple(path for path in there if path in patterns))
        assert decide(names, seen, delete_data=True).files == ["/etc/rpiomega/consul"]
    assert secrets in decide(list(CONCERNS), facts(there=there), whole=True).files


def test_units_get_back_the_state_they_had():
    units = {"apt-daily.timer": "enabled", "ssh.service": "disabled"}
    assert decide(["upgrades"], facts(units=units)).states == {"apt-daily.timer": "disabled"}


def test_a_service_is_stopped_only_with_its_packages():
    seen = facts(units={"docker.service": "enabled"}, installed=frozenset({"docker-ce"}), groups={"docker": ["pi"]})
    assert decide(["docker"], seen).units == decide(["docker"], seen).accounts == []
    gone = decide(["docker"], replace(seen, packages=("docker-ce",)))
    assert (gone.units, gone.accounts) == (["docker.service"], ["docker"])


def test_a_user_leaves_a_group_that_was_there_before_without_that_user():
    seen = Facts(record=replace(BEFORE, groups={"docker": ["ann"]}), groups={"docker": ["ann", "pi"]})
    assert decide(["docker"], seen).members == [("pi", "docker")]


def test_nothing_is_left_to_do_where_nothing_is():
    assert decide(list(CONCERNS), facts(), whole=True).changes == {}


def test_the_list_knows_every_package_and_file_of_the_states():
    defaults = yaml.safe_load((ROOT / "salt/rpiomega/defaults.yaml").read_text())
    engines = defaults["docker"]["packages"]
    names = [*engines["vendor"], *engines["distribution"], *sum(engines["distribution_cli"].values(), [])]
    for concern, wanted in (("packages", defaults["packages"]["development"]), ("docker", names)):
        patterns = CONCERNS[concern].packages
        assert [name for name in wanted if not any(fnmatch.fnmatch(name, p) for p in patterns)] == []
    twins = {path.parent.name for path in (ROOT / "salt").glob("*/clean.sls")}
    states = {path.parent.name for path in (ROOT / "salt").glob("*/init.sls")} - {"clean"}
    assert twins == states
    named = {name for name in twins if f"concern.absent:\n    - name: {name}\n" in _twin(name)}
    assert named == twins - {"repo"}  # it has a schedule and nothing else


def test_the_list_knows_every_unit_of_the_states():
    text = "".join(path.read_text() for path in (ROOT / "salt").rglob("*.sls"))
    units = set(re.findall(r"/etc/systemd/system/rpiomega[\w-]*\.(?:service|timer)", text))
    patterns = [pattern for concern in CONCERNS.values() for pattern in concern.files]
    assert len(units) > 4
    assert [unit for unit in units if not any(fnmatch.fnmatch(unit, one) for one in patterns)] == []


def _twin(name):
    return (ROOT / f"salt/{name}/clean.sls").read_text()


def test_a_record_is_written_once_and_read_back(tmp_path):
    (tmp_path / "etc/apt/sources.list.d").mkdir(parents=True)
    (tmp_path / "etc/fstab").write_text("/dev/sda1 / ext4\n")
    (tmp_path / "etc/apt/sources.list.d/a.list").write_text("deb http://x:secret@host/ y z\n")
    assert record.missing(str(tmp_path))
    made = record.take(str(tmp_path))
    assert record.read(str(tmp_path)) == made
    assert not record.missing(str(tmp_path))
    assert made.texts["/etc/fstab"].text == "/dev/sda1 / ext4\n"
    assert made.had("/etc/apt/sources.list.d")
    assert (tmp_path / "var/lib/rpiomega/before.json").stat().st_mode & 0o777 == 0o600
    assert "secret" not in repr(made)


def test_what_a_reset_has_left_does_not_count_as_the_owners_choice(tmp_path):
    (tmp_path / "srv/rpiomega").mkdir(parents=True)
    record.write(Record(kept=["/srv/rpiomega"]), str(tmp_path))
    assert record.missing(str(tmp_path))
    made = record.take(str(tmp_path))
    assert (made.kept, made.had("/srv/rpiomega")) == (["/srv/rpiomega"], False)


def test_the_keys_of_a_lost_master_do_not_count_as_there_before(tmp_path):
    board, key = Board(str(tmp_path)), "/etc/salt/pki/master/master.pem"
    restored = [MasterFile(key, "file", 0o400, content="a2V5")]
    for step in (MasterRestore(restored).on(board), Before().on(board)):
        if step.check():
            step.apply()
    now = facts(there=("/etc/salt",))
    assert board.read(key) == "key"
    assert decide(["salt"], replace(now, record=record.read(str(tmp_path)))).leftovers == ["/etc/salt"]


def test_a_damaged_record_is_named(tmp_path):
    (tmp_path / "var/lib/rpiomega").mkdir(parents=True)
    (tmp_path / "var/lib/rpiomega/before.json").write_text("{")
    with pytest.raises(ValueError, match=r"before.json is damaged"):
        record.read(str(tmp_path))


def test_what_was_written_last_is_known_of_the_owners_files_alone(tmp_path):
    root = str(tmp_path)
    edited.note("/etc/fstab", b"x", root)
    assert edited.last("/etc/fstab", root) == ""  # no record: nobody will ask
    record.write(BEFORE, root)
    edited.note("/etc/fstab", b"x", root)
    edited.note("/etc/passwd", b"x", root)
    assert edited.last("/etc/fstab", root) == edited.digest(b"x")
    assert edited.last("/etc/passwd", root) == ""


def test_a_file_with_line_ends_of_windows_counts_as_untouched_after_our_edit(tmp_path, monkeypatch):
    """cmdline.txt saved on Windows: the bootstrap keeps its line end."""
    path = tmp_path / "cmdline.txt"
    monkeypatch.setattr(edited, "PATTERNS", (str(path),))
    monkeypatch.setattr(edited, "RECORD", str(tmp_path / "before.json"))
    monkeypatch.setattr(edited, "FOLDER", str(tmp_path / "edited"))
    (tmp_path / "before.json").touch()
    node_files.write(str(path), "root=/dev/x cgroup_enable=memory\r\n")
    assert look._untouched(str(path), record.text(str(path)))


def test_volumes_and_containers_of_the_owner_are_data(tmp_path):
    for name in ("db", "rpiomega-consul", "rpiomega-photos"):
        (tmp_path / "volumes" / name).mkdir(parents=True)
    (tmp_path / "volumes/metadata.db").touch()
    # Docker made these two: the image asks for a volume, and its container was started without one.
    (tmp_path / "volumes" / ("a" * 64) / "_data").mkdir(parents=True)
    (tmp_path / "volumes" / ("b" * 64) / "_data/photos").mkdir(parents=True)
    for name, labels in (("/by-hand", "{}"), ("/web.1.x", '{"com.docker.swarm.task.id": "x"}')):
        folder = tmp_path / "containers" / name.strip("/")
        folder.mkdir(parents=True)
        (folder / "config.v2.json").write_text(f'{{"Name": "{name}", "Config": {{"Labels": {labels}}}}}')
    volumes = f"3 volumes ({'b' * 24}, db, rpiomega-photos)"
    assert look.docker_data(str(tmp_path)) == f"Docker's data: {volumes} and 1 container (by-hand)"
    assert look.docker_data(str(tmp_path / "none")) == ""


def test_what_the_owner_has_put_on_the_master_for_stacks_stays(tmp_path, monkeypatch):
    """The master may have the only copy."""
    site = tmp_path / "srv"
    for path in ("formula/salt", "pillar", "served", "files/web"):
        (site / path).mkdir(parents=True)
    (site / "files/web/compose.yml").touch()
    monkeypatch.setattr(look, "SITE", str(site))
    monkeypatch.setattr(look, "TREE", str(site / "formula"))
    monkeypatch.setattr(look, "STACKS", str(site / "files"))
    owned = look.data([str(site)], Record(taken=1.0))
    assert owned == {str(site): "files of stacks (web)"}
    made = decide(["salt"], Facts(record=Record(taken=1.0), data=owned, inside=tuple(look.inside(owned))))
    assert sorted(made.leftovers) == [str(site / name) for name in ("formula", "pillar", "served")]
    assert decide(["salt"], Facts(record=Record(taken=1.0), data=owned), delete_data=True).data == [str(site)]


def test_only_an_account_file_with_this_nodes_key_goes(tmp_path):
    (tmp_path / "b2.env").write_text("B2_APPLICATION_KEY_ID=0042\nB2_APPLICATION_KEY=x\n")
    for text, ours in ((b"SQLite\0...0042...", True), (b"SQLite\0...0043...", False)):
        (tmp_path / "account_info").write_bytes(text)
        assert look._account(str(tmp_path / "account_info"), str(tmp_path / "b2.env")) is ours
    assert not look._account(str(tmp_path / "account_info"), str(tmp_path / "none"))


@pytest.mark.parametrize("home", ["/root", "/home/pi"])
@pytest.mark.parametrize("name", [".b2_account_info", ".config/b2/account_info"])  # where b2sdk looks for it
def test_an_account_file_is_listed_wherever_the_command_has_it_and_is_not_surely_ours(tmp_path, home, name):
    assert any(fnmatch.fnmatch(f"{home}/{name}", pattern) for pattern in CONCERNS["b2"].files)
    theirs = tmp_path / name
    theirs.parent.mkdir(parents=True, exist_ok=True)
    theirs.write_bytes(b"SQLite")
    assert not look.ours(str(theirs))


def test_this_nodes_key_goes_from_an_account_file_that_was_there_before():
    theirs = "/root/.b2_account_info"
    seen = Facts(record=replace(BEFORE, paths={theirs: ""}), there=(theirs,))
    assert decide(["b2"], seen).files == [theirs]


def test_differences_are_named_by_what_they_are():
    now = {
        "paths": {"/etc/salt": "", "/etc/netplan/1.yaml": "x", "/etc/new": "y", "/etc/passwd-": "z"},
        "packages": ["bash", "htop"],
        "users": ["pi"],
        "groups": {"pi": [], "video": [], "games": []},
        "units": {"ssh.service": "enabled"},
    }
    assert rest.differences(BEFORE, now) == {
        "its network settings": ["/etc/netplan/1.yaml"],
        "new": ["/etc/new"],
        "gone": ["/var/lib/mine/x"],
        "packages installed since": ["htop"],
        "packages gone since": ["git"],
        "accounts made since": ["games"],
    }


def test_what_is_mounted_in_docker_data_is_never_emptied(tmp_path, monkeypatch):
    """A container that has outlived its engine holds a volume that is a share, or somebody's home."""
    photos = tmp_path / "docker/volumes/media/_data/photo"
    photos.parent.mkdir(parents=True)
    photos.touch()
    monkeypatch.setattr(mounts, "known", lambda: {"/": "ext4", str(photos.parent): "nfs4"})
    with pytest.raises(UndoError, match="what is behind it would be lost"):
        act.remove(str(tmp_path / "docker"), None)
    assert photos.exists()
