"""The size of an upload: what is read for it, what is asked, and what is refused."""

import io
import os
import tarfile

import pytest

from omega.apps.model import naming
from omega.apps.run.preflight import NodeReport
from omega.system import files
from rpiomega.apps.deploy.upload import PendingUpload, _write_as_root
from rpiomega.apps.project import app, compose, local_root
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

GB = 10**9


@pytest.fixture(params=["photos", "photos:ro", "photos/film", "photos/film:ro"])
def convert(request, tmp_path, monkeypatch):
    """convert(size) converts a project that mounts a sparse file of this size, or its directory."""
    name, _, mode = request.param.partition(":")
    mount = {"type": "bind", "source": str(tmp_path / name), "target": "/data", "read_only": mode == "ro"}
    model = {section: {} for section in compose.SECTIONS}
    model.update(name="shop", services={"web": {"image": "nginx", "volumes": [mount]}})
    film = tmp_path / "photos/film"
    film.parent.mkdir()
    film.touch()
    os.link(film, tmp_path / "photos/same-film")

    def sha256(path):
        assert os.path.getsize(path) < GB, "a large file is read"
        return ""

    def with_size(size):
        os.truncate(film, size)
        os.utime(film, ns=(size, size))
        return app.convert(compose.Project([tmp_path / "compose.yaml"], model, {}, "", []))

    monkeypatch.setattr(files, "sha256", sha256)
    return with_size


def upload(converted):
    return PendingUpload.of(converted, NodeReport(files_to_send=list(converted.sources), free=252 * GB))


def test_what_would_fill_the_disk_is_refused_unless_the_node_has_it(convert):
    assert upload(convert(250 * GB)).problems()
    assert not upload(convert(200 * GB)).problems()
    assert not PendingUpload.of(convert(966 * GB), NodeReport()).problems()


def test_only_a_large_upload_needs_consent(convert):
    assert upload(convert(1000)).confirmation("a").ask(Session())
    assert upload(convert(2 * GB)).confirmation("a").ask(Session(yes=True))
    with pytest.raises(BadInput):
        upload(convert(2 * GB)).confirmation("a").ask(Session())


def test_a_change_of_large_files_is_noticed(convert):
    assert convert(2 * GB).version.files == convert(2 * GB).version.files
    assert convert(2 * GB).version.files != convert(3 * GB).version.files


def test_the_files_of_another_user_are_measured_and_packed_by_a_program_of_its_own(tmp_path, monkeypatch):
    monkeypatch.setattr(local_root.os, "geteuid", lambda: 0)  # so that the test needs no sudo
    (tmp_path / "rows").write_text("row")
    assert app.summarize_as_root(tmp_path / "rows", "always") == app.summarize(tmp_path / "rows", "always")
    with (tmp_path / "archive").open("wb") as target:
        _write_as_root({"/db": tmp_path / "rows", "/secret": b"\xff"}, target)
    with tarfile.open(fileobj=io.BytesIO((tmp_path / "archive").read_bytes())) as archive:
        contents = [archive.extractfile(naming.staged_name(path)).read() for path in ("/db", "/secret")]
    assert contents == [b"row", b"\xff"]
