"""An apply repairs the file of an app's version, and never reverts one."""

from pathlib import Path

import pytest
import salt.config
import salt.loader
import salt.template

ROOT = Path(__file__).resolve().parents[3]
TEMPLATE = "{% from 'apps/version.jinja' import is_damaged with context %}replace: {{ is_damaged(path) }}"


@pytest.fixture(scope="module")
def renderers(tmp_path_factory):
    root = tmp_path_factory.mktemp("minion")
    site = {"nodes": {"pi1": {"address": "192.168.1.10"}}, "apps": {"data": {"files": ["compose.yaml"]}}}
    opts = salt.config.minion_config(None)
    opts.update(id="pi1", file_client="local", file_roots={"base": [str(ROOT / "salt")]}, grains={"id": "pi1"})
    opts.update(root_dir=str(root), cachedir=str(root / "cache"), pillar={"rpiomega": site})
    return salt.loader.render(opts, salt.loader.minion_mods(opts, utils=salt.loader.utils(opts)))


@pytest.mark.parametrize(
    ("content", "is_replaced"),
    [(None, False), ('{"name": "grüße"}'.encode(), False), (b"", True), (b'{"name": ', True), (b"\xff\0", True)],
)
def test_only_a_damaged_version_is_replaced(renderers, tmp_path, content, is_replaced):
    path = tmp_path / "compose.json"
    if content is not None:
        path.write_bytes(content)
    sls = tmp_path / "test.sls"
    sls.write_text(TEMPLATE)
    found = salt.template.compile_template(str(sls), renderers, "jinja|yaml", [], [], "base", "test", path=str(path))
    assert found == {"replace": is_replaced}


def test_a_listed_app_does_not_replace_a_setting_of_the_same_name(renderers, tmp_path):
    sls = tmp_path / "test.sls"
    sls.write_text("{% from 'rpiomega/map.jinja' import omega with context %}data: {{ omega.apps.data }}")
    found = salt.template.compile_template(str(sls), renderers, "jinja|yaml", [], [], "base", "test")
    assert found == {"data": "/srv/rpiomega-data"}
