"""The override files in examples/. tests/lab/test_home_assistant.py runs one of them."""

import json
import os
import shutil
from pathlib import Path

import pytest
import yaml

from rpiomega.apps.project import app, compose, ingress

EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*/compose.override.yaml")), ids=lambda path: path.parent.name)
def test_an_override_is_found_beside_docker_compose_yml_and_names_its_app(path, tmp_path, monkeypatch):
    services = {name: {"image": name} for name in yaml.safe_load(path.read_text())["services"]}
    (tmp_path / "docker-compose.yml").write_text(json.dumps({"services": services}))
    shutil.copy(path, tmp_path)
    monkeypatch.chdir(tmp_path)
    project = compose.load(name="upstream", environment={"PATH": os.environ["PATH"]})
    assert not project.notes
    assert app.convert(project).problems == []
    assert [route["name"] for route in ingress.Routes(project, {}).extension] == [path.parent.name]


def test_home_assistant_keeps_the_owners_http_settings_and_gets_the_proxy_once(tmp_path, monkeypatch):
    store = tmp_path / "http"
    store.write_text(json.dumps({"data": {"stable": {"ip_ban_enabled": False, "trusted_proxies": ["10.0.0.1/32"]}}}))
    override = yaml.safe_load((EXAMPLES / "homeassistant/compose.override.yaml").read_text())
    script = override["services"]["homeassistant"]["entrypoint"][-1].replace("/config/.storage", str(tmp_path))
    monkeypatch.setattr(os, "execv", lambda program, argv: None)
    for _ in range(2):
        exec(script, {})
    assert json.loads(store.read_text())["data"]["stable"] == {
        "ip_ban_enabled": False,
        "trusted_proxies": ["10.0.0.1/32", "172.16.0.0/12"],
        "use_x_forwarded_for": True,
    }
