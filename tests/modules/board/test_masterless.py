"""`salt-call` from a checkout, with its Saltfile: one node without a master."""

import json
import pathlib
import re
import shutil
import subprocess
import sys

import commands
import pytest

from omega.system import files
from rpiomega.backup import phrase
from rpiomega.repair.recovery import TOOLS
from rpiomega.setup.backup_disk import DISK_STATES
from rpiomega.setup.certificate import ACME_STATES
from rpiomega.site.document import with_values

pytestmark = pytest.mark.cluster

ROOT = pathlib.Path(__file__).resolve().parents[3]
STATES = ["packages", "docker", "b2", "consul", "swarm"]
SALT_CALL = pathlib.Path(sys.executable).parent / "salt-call"


@pytest.fixture
def call(tmp_path):
    """Run salt-call in a copy of the checkout; all that Salt writes stays below tmp_path."""
    tree = tmp_path / "checkout"
    for folder in ("salt", "pillar", "masterless", "_modules", "_states", "_utils", "_pillar"):
        shutil.copytree(ROOT / folder, tree / folder, symlinks=True, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "Saltfile", tree)
    shutil.copy(ROOT / "pillar/site.example.sls", tree / "pillar/site.sls")
    minion = tree / "masterless/minion"
    text = minion.read_text()
    for path in ("/etc/rpiomega/secrets", "/srv/rpiomega/pillar/site.sls", "/srv/rpiomega/served"):
        assert path in text
        text = text.replace(path, f"{tmp_path}/{path.split('/')[-1]}")
    text += f"root_dir: {tmp_path}/root\n"

    def call(minion_id, *arguments, ext_pillar=True):
        settings = text if ext_pillar else re.sub(r"ext_pillar:\n( .*\n)+", "", text)
        assert ("ext_pillar" in settings) == ext_pillar
        minion.write_text(f"{settings}id: {minion_id}\n")
        command = [SALT_CALL, "--out=json", "--log-level=quiet", *arguments]
        return subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)

    call.tree = tree
    return call


def answer(done):
    return commands.parsed(done)["local"]


@pytest.mark.parametrize("minion_id", ["rpiomega-master", "rpiomega-4"])
def test_each_role_gets_its_states_and_none_for_a_master(call, minion_id):
    low = answer(call(minion_id, "state.show_lowstate"))
    found = list(dict.fromkeys(chunk["__sls__"].split(".")[0] for chunk in low))
    assert set(STATES) <= set(found)
    assert "repo" not in found


def test_the_sites_packages_are_installed_once_apt_knows_dockers_repository(call):
    """Such as docker-compose-plugin; without it none of the others would be installed either."""
    site = call.tree / "pillar/site.sls"
    site.write_text(site.read_text().replace("extra: []", "extra: [docker-compose-plugin]"))
    low = [chunk["__id__"] for chunk in answer(call("rpiomega-master", "state.show_lowstate"))]
    assert low.index("packages.proxy") < low.index("docker.repository") < low.index("packages.extra")


@pytest.mark.parametrize(
    ("edit", "states"),
    [
        ({"ingress.acme.provider": "desec", "ingress.acme.email": "me@example.org"}, ACME_STATES),
        ({"backup.disk": "/mnt/usb", "backup.node": "rpiomega-master"}, DISK_STATES),
    ],
    ids=["certificate", "backup init"],
)
@pytest.mark.parametrize("minion_id", ["rpiomega-master", "rpiomega-2"])
def test_a_command_applies_all_states_that_depend_on_its_edit(call, tmp_path, minion_id, edit, states):
    def write(values):
        site = call.tree / "pillar/site.sls"
        site.write_text(with_values(site.read_text(), values))

    def chunks(*arguments):
        return [chunk | {"order": 0} for chunk in answer(call(minion_id, *arguments))]

    for name, text in {"backup/recovery": phrase.generate(), "monitoring/ping": "https://example.org/ping"}.items():
        files.write(f"{tmp_path}/secrets/{name}", text, 0o600)
    write({"ingress.address": "192.168.1.9", "ingress.domain": "example.org", "monitoring.heartbeat": "ping"})
    before = chunks("state.show_lowstate")
    write(edit)
    changed = {chunk["__id__"] for chunk in chunks("state.show_lowstate") if chunk not in before}
    assert changed or minion_id != "rpiomega-master"
    assert changed <= {chunk["__id__"] for chunk in chunks("state.show_low_sls", ",".join(states))}


@pytest.mark.parametrize("minion_id", ["rpiomega-master", "rpiomega-4"])
def test_a_recovery_defers_only_the_tools_and_no_other_state_requires_them(call, minion_id):
    def applied(*arguments):
        pillar = "pillar={rpiomega: {packages: {extra: [nfs-common]}}}"
        results = answer(call(minion_id, "state.apply", *arguments, pillar, "mock=True", "test=True"))
        assert [state for state in results.values() if state["result"] is False] == []
        return {state["__id__"] for state in results.values()}

    everything, first = applied(), applied(f"exclude={json.dumps(TOOLS)}")
    assert everything - first == {"packages.development", "b2.cli", "b2.account"}
    assert everything - first <= applied("packages,b2") and "packages.extra" in first


def test_the_master_installs_packages_while_consul_elects_a_leader_and_registers_the_tokens_early(call):
    low = [chunk["__id__"] for chunk in answer(call("rpiomega-master", "state.show_lowstate"))]
    expected = ["consul.agent", "packages.development", "b2.cli", "consul.tokens", "swarm.initialized", "b2.account"]
    assert [state for state in low if state in expected] == expected


def b2(low):
    """Return what the state b2 would do: `{ID: function}`."""
    return {chunk["__id__"]: chunk["fun"] for chunk in low if chunk["__sls__"] in ("b2", "b2.cli")}


@pytest.mark.long
def test_an_account_is_removed_only_if_the_pillar_has_accounts(call):
    """Without the ext_pillar, as by salt-ssh, nobody knows whether the node has one."""
    account = {"b2.cli": "installed", "b2.account": "deauthorized"}
    assert b2(answer(call("rpiomega-4", "state.show_lowstate"))) == account
    assert b2(answer(call("rpiomega-4", "state.show_lowstate", ext_pillar=False))) == {"b2.cli": "installed"}


@pytest.mark.long
def test_a_site_without_b2_removes_the_account(call):
    site = call.tree / "pillar/site.sls"
    off = "  b2:\n    enabled: false\n    credentials: {'*': admin}\n"
    text = site.read_text()
    assert "  b2:\n    enabled: true\n" in text
    site.write_text(text.replace("  b2:\n    enabled: true\n", off))
    assert b2(answer(call("rpiomega-master", "state.show_lowstate"))) == {"b2.account": "deauthorized"}
    assert b2(answer(call("rpiomega-master", "state.show_lowstate", ext_pillar=False))) == {}


def test_a_node_with_a_master_is_not_applied_from_the_checkouts_site_file(call, tmp_path):
    (tmp_path / "site.sls").write_text("rpiomega: {}\n")
    done = call("rpiomega-master", "state.apply", "packages", "test=True")
    assert done.returncode != 0
    assert f"{tmp_path}/site.sls" in done.stdout
    assert "packages.development" not in done.stdout


@pytest.mark.long
def test_the_schema_is_found_after_a_sync_that_copies_no_json(call, tmp_path):
    """
    Salt syncs only .py, .pyx, .so and .zip files (salt/utils/extmods.py), so synced code must not need the schema.
    """
    assert call("rpiomega-4", "saltutil.sync_all").returncode == 0
    (extmods,) = (tmp_path / "root").rglob("extmods")
    assert (extmods / "utils/omega/board/site/nodes.py").exists()
    assert not list(extmods.rglob("*.json"))
    assert answer(call("rpiomega-4", "pillar.keys", "rpiomega_secrets")) == ["consul"]


def test_a_wrong_key_stops_the_states_and_is_reported(call):
    site = call.tree / "pillar/site.sls"
    site.write_text(site.read_text().replace("source: auto", "sourse: auto"))
    done = call("rpiomega-4", "state.apply", "packages", "test=True")
    assert done.returncode != 0
    assert "rpiomega.salt.sourse" in done.stdout
    assert "packages.development" not in done.stdout
