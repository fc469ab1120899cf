"""Every release reads the samples of all earlier ones, and refuses what a later one has written.

CONTRIBUTING.md, "Change a stored format", says what to do if a test here fails.
"""

import hashlib
import io
import json
import os
import re
import tarfile
from pathlib import Path

import pytest
import stored_formats
import yaml
from stored_formats import EXAMPLES

from omega.apps.data import store as checkpoints
from omega.apps.run import assignment, inspection, journal, runtime, starter
from omega.board.site import file as site_file
from omega.replication.daemon import Daemon
from omega.replication.protocol import Timing
from omega.system import files, formats
from omega.system.errors import Failure
from rpiomega import __version__
from rpiomega.site import Site
from rpiomega.site.describe import describe

ROOT = Path(__file__).resolve().parents[3]
SAMPLES = Path(__file__).resolve().parent / "samples"
FORMATS = {kind.name: kind for kind in vars(formats).values() if isinstance(kind, formats.Format)}
BY_NAME = {example.name: example for example in EXAMPLES}
RECORD = "RPIOMEGA_RECORD_SAMPLES"
each_example = pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.name)


@pytest.fixture(autouse=True)
def redirected(monkeypatch, tmp_path):
    stored_formats.redirect(monkeypatch, tmp_path)


def format_of(example):
    return FORMATS[example.name.partition(".")[0]]


def samples_of(example):
    """Return the samples of the present version: v1, and v1-2, v1-3... for each addition of fields."""
    version = format_of(example).version
    return [path for path in (SAMPLES / example.name).glob("*") if re.fullmatch(rf"v{version}(-\d+)?", path.stem)]


def place(example, data):
    Path(example.file).parent.mkdir(parents=True, exist_ok=True)
    Path(example.file).write_bytes(data)


def place_newer(example):
    """Place the present sample with a later version, and return its content."""
    data, count = re.subn(rb'\b(format"?: )\d', rb"\g<1>9", samples_of(example)[0].read_bytes())
    assert count == 1
    place(example, data)
    return data


def shape_of(path):
    """Return the keys of a file with the types of their values."""
    data = path.read_bytes()
    if path.suffix == ".txt":
        return re.findall(rb"(?m)^([a-z ]+):", data)
    if path.suffix == ".tar":
        with tarfile.open(fileobj=io.BytesIO(data)) as tar:
            return tar.getnames(), types_of(json.load(tar.extractfile(tar.getmembers()[0])))
    return types_of(yaml.safe_load(data) if path.suffix == ".sls" else json.loads(data))


def types_of(value):
    if isinstance(value, dict):
        return {key: types_of(item) for key, item in value.items()}
    if isinstance(value, list):
        return [types_of(item) for item in value]
    return type(value).__name__


def test_each_format_has_an_example_and_is_documented():
    assert {format_of(example).name for example in EXAMPLES} == FORMATS.keys()
    rows = re.findall(r"(?m)^\| `([a-z-]+)` \| (\d+) \|", (ROOT / "docs/reference/formats.md").read_text())
    assert {name: int(version) for name, version in rows} == {name: kind.version for name, kind in FORMATS.items()}


@each_example
def test_what_is_written_has_the_shape_of_a_sample(example):
    example.write()
    written = Path(example.file)
    samples = samples_of(example)
    if shape_of(written) not in map(shape_of, samples):
        assert not samples or example.ignores_new_fields, "older releases would take this for damage: add a version"
        assert os.environ.get(RECORD), f"no sample has this shape: run this test with {RECORD}=1"
        suffix = written.suffix if written.suffix in (".sls", ".txt", ".tar") else ".json"
        name = files.free_name(f"{SAMPLES}/{example.name}/v{format_of(example).version}", suffix)
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_bytes(written.read_bytes())


@pytest.mark.parametrize("sample", sorted(SAMPLES.glob("*/*")), ids=lambda path: f"{path.parent.name}/{path.name}")
def test_every_sample_keeps_its_meaning(sample):
    example = BY_NAME[sample.parent.name]
    place(example, sample.read_bytes())
    example.check()


@each_example
def test_a_newer_format_is_refused_and_left_as_it_is(example):
    data = place_newer(example)
    for use in [example.check, example.write] if example.is_updated else [example.check]:
        with pytest.raises(Failure, match=r"written by a newer rpiomega.*rpiomega apply"):
            use()
        assert Path(example.file).read_bytes() == data


def keys_of(spec, prefix):
    spec = spec.get("items", spec)
    for name, inner in spec.get("keys", {}).items():
        yield prefix + name
        yield from keys_of(inner, f"{prefix}{name}.")


def test_no_released_key_of_the_site_file_is_gone():
    assert set((SAMPLES / "site-keys.txt").read_text().split()) <= set(keys_of(describe(Site), ""))


def test_what_is_stored_changes_only_with_the_version_number():
    """Commands tell releases apart only by that number. A line of versions.txt is never edited."""
    shapes = {example.name: [shape_of(path) for path in sorted(samples_of(example))] for example in EXAMPLES}
    stored = [shapes, {name: kind.version for name, kind in FORMATS.items()}, sorted(keys_of(describe(Site), ""))]
    digest = hashlib.sha256(json.dumps(stored, sort_keys=True, default=repr).encode()).hexdigest()[:16]
    lines = [line.split() for line in (SAMPLES / "versions.txt").read_text().splitlines()]
    hint = f"increase __version__, and append `VERSION {digest}` to samples/versions.txt"
    assert [known for version, known in lines if version == __version__] == [digest], hint


def test_earlier_versions_are_converted_step_by_step():
    upgrades = (lambda old: {"seconds": old["minutes"] * 60}, lambda old: {"timeout": old["seconds"]})
    kind = formats.Format("example", upgrades)
    stored = ['{"minutes": 2}', '{"format": 1, "minutes": 2}', '{"format": 2, "seconds": 120}']
    for text in [*stored, kind.dumps({"timeout": 120})]:
        assert kind.loads(text, "example.json") == {"timeout": 120}


def test_the_master_refuses_a_newer_site_file_too():
    place_newer(BY_NAME["site"])
    with pytest.raises(formats.NewerFormat, match="site.sls"):
        site_file.read(".")


@pytest.mark.parametrize("name", ["app-version", "release-journal.update"])
def test_a_newer_app_does_not_start_and_its_state_says_why(name):
    example = BY_NAME[name]
    place_newer(example)
    with pytest.raises(formats.NewerFormat):
        starter.start_once(runtime.App("blog"))
    assert example.file in inspection.states()["blog"].problem
    assert journal.apps() or runtime.versions(skip_unreadable=True) == []  # as for the start of another app


def test_no_checkpoint_expires_beside_a_newer_one():
    example = BY_NAME["checkpoint"]
    place_newer(example)
    checkpoints.expire()
    assert Path(example.file).exists()


def test_an_app_starts_at_boot_in_spite_of_a_newer_key_in_consul(monkeypatch):
    value = json.loads(place_newer(BY_NAME["deployment-time"]))
    monkeypatch.setattr(assignment, "_holders_in_swarm", dict)
    monkeypatch.setattr(assignment, "_read_key", lambda _key: value)
    assert assignment.revocation("blog") == ""


def test_the_replication_daemon_leaves_out_only_the_app_with_a_newer_record(monkeypatch):
    place_newer(BY_NAME["replica.card"])
    files.write("node/replica_records/wiki", samples_of(BY_NAME["replica.card"])[0].read_text())
    monkeypatch.setattr("omega.replication.daemon._repeat", lambda *_: None)
    daemon = Daemon("pi2", Timing())
    daemon._discover_local()
    assert [replica.member.app for replica in daemon._all()] == ["wiki"]
