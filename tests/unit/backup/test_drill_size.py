"""The size up to which the drill starts an app, which the README names."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.apps.model import naming
from omega.apps.model.state import DataState
from omega.apps.model.version import AppVersion
from omega.apps.sealed import copies
from omega.backup.restore import app_data, app_drill
from omega.backup.restore.app_copy import AppCopy
from omega.system import events, layout

GB = 10**9


@pytest.mark.parametrize(("size", "is_started"), [(20 * GB, True), (20 * GB + 1, False)])
def test_a_drill_starts_an_app_of_20_gb_and_names_a_larger_one(tmp_path, monkeypatch, size, is_started):
    monkeypatch.setattr(layout, "APP_DATA", str(tmp_path / "data"))
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    services = {"web": {"image": "shop", "labels": {}, "volumes": []}}
    version = AppVersion({"name": "shop", "services": services, "volumes": {}}).with_images({}, {})
    snapshot = {"time": "2026-12-29T12:00:00Z", "tags": [f"volume={naming.folder_of('shop')}"]}
    started = []
    monkeypatch.setattr(app_data, "find_data", lambda *_: [SimpleNamespace(snapshot=snapshot)])
    monkeypatch.setattr(app_data, "read_data_state", lambda *_: DataState(version.id))
    monkeypatch.setattr(AppCopy, "plan", lambda version, data: AppCopy(version, data, size, {}))
    monkeypatch.setattr(AppCopy, "restore", lambda *_: version)
    monkeypatch.setattr(copies, "created", contextlib.nullcontext)
    monkeypatch.setattr(copies, "start", lambda original, *_: started.append(original))

    outcome = app_drill.AppDrill([snapshot], None, None).check(version)
    assert bool(started) == is_started
    assert ("rpiomega try shop" in outcome) != is_started
