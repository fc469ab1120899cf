"""The mode `stop` on one node: a run stops a service, saves its volume and starts the service again."""

import dataclasses

import backup_site
import pytest
import stopping_site
from dockerds import missing
from swarm_site import until

from omega.backup import run as backup_run

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())

# It writes its last line when it is asked to end.
LINE = "trap 'echo closed >/data/end; exit' TERM; echo open >/data/end; while :; do sleep 0.1; done"


def test_a_run_saves_a_volume_whose_service_is_stopped_meanwhile(tmp_path):
    with stopping_site.formed(tmp_path / "site", {"pi1": "manager"}) as swarm:
        node = backup_site.Node(tmp_path / "node", swarm.site.dockerds["pi1"]).init()
        try:
            swarm.start()
            service = swarm.service("db", node="pi1", replicas=1, line=LINE)
            settings = dataclasses.replace(node.settings, paths=())
            report = backup_run.run(
                node.dirs,
                settings,
                node.repository,
                ["volume:db"],
                synchronised=lambda: None,
                consul=lambda: swarm.consul("pi1"),
            )
            saved = backup_site.entry(report, "volume:db")
            assert report["ok"], report
            assert (saved["mode"], saved["stopped"], saved["paused_seconds"]) == ("stop", ["db"], 0.0)
            assert 0 < saved["stopped_seconds"] < 60
            path = node.client.volumes.get("db").attrs["Mountpoint"]
            assert node.dump(saved["snapshot"], f"{path}/end") == b"closed\n"
            until(lambda: swarm.is_back(service, 1), 60, "the service to run again")
        finally:
            node.close()
