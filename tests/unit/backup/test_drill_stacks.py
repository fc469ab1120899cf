"""The drill names the stacks of its node, which it never starts. Docker and the repository are fakes."""

from types import SimpleNamespace

from omega.apps.model import naming
from omega.backup.restore import app_drill, drill
from omega.backup.settings import BackupDirs
from omega.system import dockerd, routes
from rpiomega.backup import render


def test_each_stack_of_the_owner_is_named_once_like_an_app_that_is_skipped(tmp_path, monkeypatch):
    labels = [{dockerd.STACK_NAME: name} for name in ("wiki", "wiki", "forum", routes.INGRESS_STACK)]
    labels += [{dockerd.STACK_NAME: f"{naming.TRY_PREFIX}shop"}, {naming.APP_LABEL: "shop"}, None]
    labels.append({dockerd.STACK_NAME: "shop", naming.SUPERVISOR_LABEL: "shop"})
    client = SimpleNamespace(api=SimpleNamespace(containers=lambda **_: [{"Labels": entry} for entry in labels]))
    monkeypatch.setattr(app_drill, "local_apps", list)
    weekly = drill.Drill(None, BackupDirs(settings=str(tmp_path), state=str(tmp_path), run=str(tmp_path)), client)
    weekly._latest = {"files": {}}

    weekly._check_apps()
    assert all(check["ok"] for check in weekly._checks)
    lines = render.drill_lines({"checks": weekly._checks})
    assert [line.partition(":")[0] for line in lines] == ["forum was not started", "wiki was not started"]
