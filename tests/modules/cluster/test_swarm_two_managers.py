"""One of two managers gets a new card (docs/how-to/restore.md): real daemons and a real Consul."""

import subprocess

import pytest
from consul_server import ConsulServer
from dockerds import Dockerds, missing
from swarm_site import Site

from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import RECORD
from omega.system.polling import until

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing() or "runs")]


def test_the_surviving_manager_recovers_with_the_docker_cli_and_the_new_board_joins(tmp_path):
    roles = {"pi1": "manager", "pi2": "manager"}
    with Dockerds(list(roles)) as started, ConsulServer(acl=True, address=f"{started.subnet}.1") as consul:
        site = Site(started, roles, consul, tmp_path, inside=True)
        site.form()
        known = consul.client().get(RECORD).json()["cluster_id"]
        started["pi1"].wipe()
        left = started["pi2"]
        until(lambda: Engine(left.base_url).local().leaderless, 60, "the quorum to be lost")
        command = ["docker", "-H", left.base_url, "swarm", "init", "--force-new-cluster"]
        subprocess.run([*command, "--advertise-addr", left.address], check=True, timeout=120)
        new = site.member("pi1")
        until(lambda: Engine(started["pi1"].base_url).local().cluster_id == known, 60, "the new board to join")
        done = [run.result() for run in (site.member("pi2"), new)]  # pi2's promotes it
        assert [one["result"] for one in done] == [True, True], done
        assert site.clusters() == {known}
        assert site.roles_now("pi2") == roles
        again = site.apply("pi1", "pi2")
        assert [(one["result"], one["changes"]) for one in again.values()] == [(True, {})] * 2, again
