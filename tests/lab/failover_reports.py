"""What the owner is told when the node of a replicated app loses its power. For the journey."""

import json
import re
import time

import dashboard_data

from omega.system import rfc3339
from rpiomega_lab import ingress, remote

FORECAST = "back in about a minute"
LOSS = re.compile(r"changes from .+? to .+? may be missing")


class FailoverReports:
    """Create it just before `node` loses its power. Each check runs while the journey would wait anyway."""

    def __init__(self, cluster, app, node):
        self.cluster = cluster
        self.app = app
        self.node = node
        self.cut_at = rfc3339.local(time.time())

    def unavailable_page(self, host):
        lab = self.cluster.lab
        request = lab.address(ingress.HOST), host, lab.ca_file, "GET", "/"
        return ingress.request(*request, timeout=lab.timeout(20), statuses=(503,)).decode()

    def await_forecast(self):
        self.cluster.wait("the forecast", lambda: FORECAST in self.unavailable_page(f"{self.app}.local"), 90)

    def check_during(self, status, page, plain_host):
        """On a slow machine, the failover may have ended before `status` or the dashboard has answered."""
        hints = [finding["hint"] for finding in json.loads(status.stdout)["findings"]]
        assert any("fails over by itself" in hint or f"kept ls {self.app}" in hint for hint in hints), hints
        tiles = dashboard_data.tiles(page)
        tile = tiles.pop(self.app)
        assert FORECAST in tile or LOSS.search(tile), tile
        assert not any(FORECAST in other for other in tiles.values()), tiles
        notice = self.cluster.wait(f"the page of {plain_host}", lambda: self.unavailable_page(plain_host))
        assert 'http-equiv="refresh"' in notice and FORECAST not in notice

    def check_backup(self):
        report = json.loads(self.cluster.must("backup", "now", "--json"))
        assert report["skipped"] == [self.node]
        assert sorted(report["results"]) == sorted(self.cluster.others(self.node))
        assert self.app in json.dumps([result["groups"] for result in report["results"].values()])

    def check_loss(self, alert, page):
        loss = LOSS.search(alert["message"])
        assert loss, alert
        sections = dashboard_data.sections(page)
        for text in (alert["message"], dashboard_data.tiles(page)[self.app], sections["events"], sections["findings"]):
            assert LOSS.search(text) and f"rpiomega kept ls {self.app}" in text, text
        assert loss[0] in sections["events"]

    def check_kept(self, missing_text):
        """The old board has the write that the failover lacks. Row R13 of tests/faults restores it."""

        def paths():
            snapshots = json.loads(self.cluster.must("kept", "ls", self.app, "--json"))
            return [item["path"] for item in snapshots if (item["node"], item["reason"]) == (self.node, "failover")]

        kept = self.cluster.wait("the kept snapshot", paths)
        self.cluster.on(self.node, remote.quote("grep", "-rqF", missing_text, *kept))
