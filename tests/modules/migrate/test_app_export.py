"""`export` with a real app. pi2 stands for a machine with plain Compose: it never runs the app for the cluster."""

import app_site
import pytest
import tiny_image
from app_project import Project
from app_stand_ins import add_video_before_the_stop

from omega.system import layout
from rpiomega.errors import NodeError
from rpiomega.migrate.export_transfer import Writer

pytestmark = pytest.mark.long

WRITER = "trap 'exit 0' TERM; while :; do echo row >> /state/rows; sleep 0.05; done"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


@pytest.fixture(scope="module")
def app(site):
    with Project(site, "shop") as app:
        app.publish("a", Volumes={"/declared": {}})
        app.write("db/table", "from the project\n")
        app.write("fixed.conf", "fixed\n")
        app.write("password", "secret\n")
        app.host.run("mkdir -p /srv/state; : > /srv/state/rows")
        app.main["volumes"] += ["./db:/db", "./fixed.conf:/fixed.conf:ro", "/anonymous", "/etc/timezone:/zone:ro"]
        app.main["environment"]["PRICE"] = "$$1e3"
        app.main["secrets"] = ["password"]
        app.compose["secrets"] = {"password": {"file": "./password"}}
        app.compose["services"]["writer"] = app.service(WRITER, volumes=["/srv/state:/state"], restart="always")
        app.deploy("--node=pi1", code=2)  # ./db has data, the volumes have none
        assert app.containers(stopped_too=True) == []
        app.deploy("--node=pi1", "--yes")
        app.run("echo written > /db/table; echo one > /anonymous/file; echo two > /declared/file")
        app.host.run(f"cd {app.data}/project; chown -R 999:998 db; chmod 2750 db; ln -s /etc/passwd db/link")
        app.host.run(f"cd {app.data}/volumes; mkdir inactive; echo dump > inactive/file")
        yield app


def in_container(host, container, script):
    return host.run(f"docker exec -i {container} /bin/sh -e", script)


def assert_has_the_data(host, container):
    script = "for file in /db/table /anonymous/file /declared/file /fixed.conf /run/secrets/password; do\n"
    script += "read -r line < $file; echo $line; done; echo $RELEASE $PRICE"
    assert in_container(host, container, script).split() == ["written", "one", "two", "fixed", "secret", "a", "$1e3"]


def test_a_failed_export_leaves_nothing_and_the_app_runs(site, app, tmp_path, monkeypatch):
    def fail_when_stopped(*_):
        assert app.containers() == []
        raise NodeError("the connection is lost")

    monkeypatch.setattr(Writer, "finish", fail_when_stopped)
    app.command("export", str(tmp_path), "--leave-stopped", code=1)
    assert list(tmp_path.iterdir()) == []
    assert len(app.containers()) == 2


def test_a_large_file_from_just_before_the_stop_is_copied_while_the_app_runs_again(app, tmp_path, monkeypatch):
    add_video_before_the_stop(monkeypatch, app.host, "/srv/state")
    assert app.command("export", str(tmp_path)).stdout.count("runs again") == 2
    app.host.run("rm /srv/state/video")
    assert (tmp_path / "host/srv/state/video").exists()


def test_an_export_is_deployed_under_another_name(site, app, tmp_path):
    app.command("export", str(tmp_path / "store"))
    assert len(app.containers()) == 2
    app.command("export", str(tmp_path / "store"), code=1)
    with Project(site, "store") as renamed:
        files = [str(tmp_path / "store" / name) for name in ("compose.yaml", "compose.override.yaml")]
        site.rpiomega("deploy", *files, "--name=store", "--node=pi1")
        assert_has_the_data(renamed.host, "store-main-1")
        assert renamed.host.run(f"stat -c '%u:%g %a' {renamed.data}/project/db") == "999:998 2750"


def test_plain_compose_runs_an_export_with_every_write(site, app):
    plain = site["pi2"]
    app.publish("b")
    app.command("export", f"root@{plain.daemon.address}:out/shop", "--leave-stopped")
    assert app.containers() == []
    assert plain.run("cat /root/out/shop/host/srv/state/rows") == app.host.run("cat /srv/state/rows")
    assert plain.run("cd /root/out/shop; stat -c '%u:%g %a' db; readlink db/link") == "999:998 2750\n/etc/passwd"
    assert plain.run("cat /root/out/shop/unused/volumes/inactive/file") == "dump"
    text = plain.run("cat /root/out/shop/compose*.yaml")
    print(text)
    assert "rpiomega" not in text and layout.APP_DATA not in text

    plain.run("cd /root/out/shop; docker compose up --detach")
    assert_has_the_data(plain, "shop-main-1")


def test_an_image_that_no_registry_has_comes_along(site):
    plain = site["pi2"]
    with Project(site, "made") as app:
        changes = ['ENV GREETING="a \\"b\\" \\$c"', "WORKDIR /data"]
        app.host.docker.import_image_from_data(tiny_image.root(), repository="made", tag="1", changes=changes)
        app.main.update(image="made:1", pull_policy="never")
        app.deploy("--node=pi1")
        app.command("export", "pi2:/srv/made")
        plain.run("cd /srv/made; docker compose up --detach")
        assert in_container(plain, "made-main-1", 'echo "$GREETING" $PWD') == 'a "b" $c /data'
