"""The site folder as the whole home: `apps`, a second checkout, and the master's copy of the source files."""

import shutil
from pathlib import Path

import app_site
import pytest
import yaml
from app_project import Project

from rpiomega.remote.session import Session
from rpiomega.setup.fetch_apps import fetch_apps


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["m"], tmp_path_factory.mktemp("workstation")) as running:
        yield running


def test_another_checkout_deploys_what_has_changed_and_asks_nothing(site, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(site.folder.parent))
    with Project(site, "blog") as blog:
        blog.write("../.env", "PASSWORD=hunter2\n")
        blog.write("blog.conf", "one\n")
        (blog.folder / ".env").symlink_to("../.env")
        blog.main["environment"]["PASSWORD"] = "${PASSWORD}"
        blog.main["volumes"] += ["./blog.conf:/blog.conf:ro", "../media:/media"]
        blog.main["cap_add"] = ["SYS_NICE"]
        blog.deploy("--update=auto")
        blog.run("echo photo > /media/photo")
        entry = yaml.safe_load(site.file.read_text())["rpiomega"]["apps"]["blog"]
        assert (entry["node"], entry["update"]) == ("m", "auto")
        assert entry["allow"] == ["cap_add:SYS_NICE", "file:projects/.env"]

        checkout = tmp_path / "clone"
        shutil.copytree(blog.folder, checkout / "projects/blog", symlinks=True)
        monkeypatch.setattr(site, "file", Path(shutil.copy(site.file, checkout)))
        monkeypatch.setenv("HOME", str(tmp_path / "other"))
        monkeypatch.chdir(checkout)
        assert "site add --from" in site.rpiomega("deploy", code=1).output

        with Session(site.file) as session:
            fetch_apps(session, session.master(), site.file.read_text(), is_own=True)
        assert "blog is unchanged" in site.rpiomega("deploy").output

        (checkout / "projects/blog/blog.conf").write_text("two\n")
        site.rpiomega("deploy")
        assert (blog.read("/blog.conf"), blog.read("/media/photo")) == ("two", "photo")
        assert blog.run("echo $PASSWORD") == "hunter2"

        blog.command("rm", "--volumes", "--yes")
        assert "apps" not in yaml.safe_load(site.file.read_text())["rpiomega"]
        assert not site.master.run("find /etc/rpiomega/secrets -name sources.json")
