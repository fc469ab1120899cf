"""The next full apply syncs changed modules, and requests nothing if none changed. Uses a real salt-call."""

import json
import pathlib
import shutil
import subprocess
import sys

import commands
import pytest

pytestmark = pytest.mark.long

ROOT = pathlib.Path(__file__).resolve().parents[3]
SALT_CALL = pathlib.Path(sys.executable).parent / "salt-call"
OURS = [
    "rpiomega/modules.sls",
    "_modules/rpiomega_modules.py",
    "_modules/rpiomega_job.py",
    "_utils/omega/board/formula/package.py",
]
STATE = """
import probe_words

def said(name):
    return {"name": name, "result": True, "changes": {}, "comment": probe_words.WORDS}
"""


class Node:
    """A node and its master's files; a state of the formula returns a string from a module in _utils."""

    def __init__(self, path):
        self.served, self.config, self.extmods = path / "served", path / "config", path / "root/extmods"
        for name in OURS:
            (self.served / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / "salt" / name, self.served / name)
        self.archives = path / "archives"
        (self.served / "_states").mkdir()
        (self.served / "_states/probe.py").write_text(STATE)
        (self.served / "top.sls").write_text("base: {'*': [rpiomega.modules, probe]}")
        (self.served / "probe.sls").write_text("probe: {probe.said: []}")
        self.say("first")
        (path / "pillar").mkdir()
        site = {"cluster": "omega", "nodes": {"m": {"address": "10.0.0.1", "roles": ["master", "manager"]}}}
        (path / "pillar/site.sls").write_text(json.dumps({"rpiomega": site}))
        (path / "pillar/top.sls").write_text("base: {'*': [site]}")
        options = {"id": "m", "root_dir": str(path / "root"), "extension_modules": "/extmods", "file_client": "local"}
        options |= {"autoload_dynamic_modules": False, "utils_dirs": [str(ROOT / "_utils")]}
        options |= {
            "pillar_dirs": [str(ROOT / "_pillar")],
            "file_roots": {"base": [str(self.served), str(self.archives)]},
        }
        options |= {"pillar_roots": {"base": [str(path / "pillar")]}}
        options["ext_pillar"] = [{"rpiomega": {"secrets": str(path / "secrets"), "archives": str(self.archives)}}]
        self.config.mkdir()
        (self.config / "minion").write_text(json.dumps(options))

    def say(self, words):
        (self.served / "_utils/probe_words.py").write_text(f"WORDS = {words!r}\n")

    def apply(self, *arguments):
        """Return the state's comment, and whether modules were synced."""
        command = [SALT_CALL, "-c", self.config, "--out=json", "--log-level=quiet", "state.apply", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)
        states = {state["__id__"]: state for state in commands.parsed(done)["local"].values()}
        return states["probe"]["comment"], "rpiomega.modules" in states

    def mtimes(self):
        return {path: path.stat().st_mtime_ns for path in self.extmods.rglob("*") if path.is_file()}


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def test_changed_modules_are_used_in_the_same_apply_and_unchanged_ones_are_not_synced(node):
    assert node.apply("test=True") == ("first", True), "a new node can say what would change"
    before = node.mtimes()
    assert before
    assert node.apply() == ("first", False)
    after = node.mtimes()
    assert {path: after.get(path) for path in before} == before, "what Python compiled is kept, for the next to load"
    node.say("second")
    assert node.apply() == ("second", True)


@pytest.mark.parametrize("archive_is_damaged", [False, True])
def test_a_sync_keeps_the_modules_of_another_environment(node, tmp_path, archive_is_damaged):
    (tmp_path / "other/_modules").mkdir(parents=True)
    (tmp_path / "other/_modules/nginx_site.py").touch()
    (tmp_path / "other/web.sls").write_text("web: {test.nop: []}")
    (tmp_path / "other/top.sls").write_text("other: {'*': [web]}")
    options = json.loads((node.config / "minion").read_text())
    options["file_roots"]["other"] = [str(tmp_path / "other")]
    (node.config / "minion").write_text(json.dumps(options))
    subprocess.run([SALT_CALL, "-c", node.config, "saltutil.sync_modules"], check=True, timeout=commands.TIMEOUT)
    if archive_is_damaged:
        (archive,) = node.archives.iterdir()
        archive.write_text("damaged")
    assert node.apply() == ("first", True)
    assert (node.extmods / "modules/nginx_site.py").exists()


def test_modules_are_not_fetched_one_by_one(node, tmp_path):
    assert node.apply() == ("first", True)
    assert not list(tmp_path.glob("root/**/files/base/_*"))


def test_modules_are_fetched_one_by_one_if_the_archive_is_damaged(node):
    node.apply()
    (archive,) = node.archives.iterdir()
    archive.write_bytes(archive.read_bytes()[:100])
    shutil.rmtree(node.extmods)
    assert node.apply() == ("first", True)


def test_differing_modules_are_resynced_and_obsolete_ones_removed(node):
    node.apply()
    strange = node.extmods / "utils/omega/strange.py"
    strange.write_text("")
    (node.extmods / "utils/probe_words.py").write_text("")  # as a power cut leaves it
    assert node.apply() == ("first", True)
    assert not strange.exists()
    (node.extmods / "modules/rpiomega_modules.py").write_text("")
    assert node.apply() == ("first", True), "this one compares"


def test_an_apply_uses_no_stale_imports(node):
    """Grains load before the states, as a minion starts before its jobs, so this grain imports the stale module."""
    (node.served / "_grains").mkdir()
    (node.served / "_grains/early.py").write_text(
        "import probe_words\n\ndef said():\n    return {'early': probe_words.WORDS}\n"
    )
    assert node.apply() == ("first", True)
    node.say("second")
    assert node.apply() == ("second", True)
