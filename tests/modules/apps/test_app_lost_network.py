"""A stopped app starts again after its network was removed, on a real engine."""

import app_site
import pytest
from app_project import Project

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        yield site


def test_start_restart_and_deploy_recreate_only_the_containers_that_have_lost_their_network(site):
    with Project(site, "pruned") as app:
        del app.main["network_mode"]
        app.deploy()
        first = app.containers()[0]["Id"]
        app.command("stop")
        app.command("start")
        assert app.containers()[0]["Id"] == first

        for start in (lambda: app.command("start"), lambda: app.command("restart"), app.deploy):
            app.command("stop")
            assert "pruned_default" in app.host.run("docker network prune --force")
            start()
            assert app.running() == "1 a"
        assert app.log().count("start 1 a") >= 5
