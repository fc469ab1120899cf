"""Apps that belong together, on real engines: a broker with its network and volume, a client, and a guest."""

import app_site
import pytest
from app_project import Project

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1", "pi2"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


def join(project, **network):
    del project.main["network_mode"]
    project.main["networks"] = ["mqtt"]
    project.compose["networks"] = {"mqtt": {"name": "mqtt", **network}}
    project.main["volumes"].append("../media:/media")


def test_a_group_is_placed_together_returns_together_and_moves_together(site):
    with Project(site, "mosquitto") as broker, Project(site, "client") as client, Project(site, "guest") as guest:
        group = (broker, client, guest)
        join(broker, ipam={"config": [{"subnet": "172.29.7.0/24"}]})
        join(client, external=True)
        client.compose["volumes"]["theirs"] = {"name": "mosquitto_data", "external": True}
        client.main["volumes"] += ["theirs:/theirs", "/srv/node:/node:ro"]
        guest.main["network_mode"] = "container:mosquitto-main-1"
        site["pi1"].run("mkdir /srv/node")
        site["pi2"].run("mkdir /srv/node; touch /srv/node/broken")

        broker.deploy("--node=pi1")
        client.deploy()
        guest.deploy("--node=pi2", code=1)
        guest.deploy()
        client.run("echo film > /media/file")
        assert broker.read("/media/file") == "film"
        broker.command("rm", "--volumes", "--yes", code=1)

        client.command("move", "--to=pi2", "--yes", code=1)
        assert [app.running() for app in group] == ["1 a"] * 3
        assert not any(app.containers(site["pi2"], stopped_too=True) for app in group)

        site["pi2"].run("rm /srv/node/broken")
        print(client.command("move", "--to=pi2", "--yes").stdout)
        for app in group:
            app.host = site["pi2"]
            app.wait_supervised()
            assert app.running() == "1 a"
            assert not app.containers(site["pi1"], stopped_too=True)
            assert not site["pi1"].path(app.data).exists()
        assert broker.read("/media/file") == client.read("/media/file") == "film"
        assert client.read("/theirs/log") == "start 1 a"
        assert site["pi2"].docker.inspect_network("mqtt")["IPAM"]["Config"][0]["Subnet"] == "172.29.7.0/24"
