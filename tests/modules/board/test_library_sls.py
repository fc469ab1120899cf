"""The states of the daemons, with the real external pillar: what Salt installs and writes, the programs can use."""

import json
import os
import re
import signal
import socket
import subprocess

import formula_minion
import pytest
import salt.state

from omega.apps.address.rules import NodeSettings
from omega.board.formula import library
from omega.health.monitoring.settings import MonitoringSettings
from omega.system import schema
from rpiomega.health.site_outline import SiteOutline, TileOutline

SITE = {
    "cluster": "omega",
    "nodes": {
        "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
        "pi3": {"address": "10.0.0.3", "roles": ["manager"]},
        "pi2": {"address": "10.0.0.2", "roles": ["manager"]},
        "pi4": {"address": "10.0.0.4"},
        "cloud-1": {"cloud": {"provider": "aws", "region": "eu-central-1", "type": "t4g.small", "lifetime": "2h"}},
    },
    "ingress": {"address": "10.0.0.20"},
    "dashboard": {"tiles": {"tv": {"hidden": True}, "box": {"name": "Büro 📷: 'a' # b", "url": "http://a/#b"}}},
    "replication": {"size": "4G"},
    "monitoring": {"alerts": {"ntfy": "url"}},
}
# The template of a daemon's unit -> the state that restarts or reloads the daemon.
DAEMONS = {
    "consul/files/health.service": "consul.health",
    "dashboard/files/dashboard.service": "dashboard.page",
    "names/files/names.service": "names.service",
    "replication/files/fence.service": "replication.fence",
    "replication/files/replication.service": "replication.daemon",
}


class Manager:
    """The compiled highstate of pi2. Only its library is installed, below `path`."""

    def __init__(self, path, grains):
        (path / "pillar").mkdir()
        (path / "pillar/site.sls").write_text(json.dumps({"rpiomega": SITE}, ensure_ascii=False))
        (path / "pillar/top.sls").write_text("base: {'*': [site]}")
        opts = formula_minion.options(path)
        opts.update(id="pi2", grains={**grains, "id": "pi2"}, autoload_dynamic_modules=False)
        opts.update(pillar_dirs=[str(formula_minion.ROOT / "_pillar")], pillar_roots={"base": [str(path / "pillar")]})
        opts["file_roots"]["base"].append(str(path / "archives"))
        opts["ext_pillar"] = [{"rpiomega": {"secrets": str(path / "secrets"), "archives": str(path / "archives")}}]
        with salt.state.HighState(opts) as highstate:
            self.salt = highstate.state.functions
            self.pillar = highstate.opts["pillar"]
            assert "_errors" not in self.pillar, self.pillar["_errors"]
            names = highstate.top_matches(highstate.get_top())["base"]
            names.remove("rpiomega.modules")  # it would sync while it renders
            high, errors = highstate.render_highstate({"base": names})
            assert errors == []
            self.chunks, errors = highstate.state.compile_high_data(high)
            assert errors == []
            self.library = path / "library"
            result = highstate.state.call(self.chunk(__id__="rpiomega.library") | {"name": str(self.library)})
            assert result["result"], result

    def chunk(self, **fields):
        (chunk,) = (chunk for chunk in self.chunks if fields.items() <= chunk.items())
        return chunk

    def unit(self, template):
        context = self.chunk(source=f"salt://{template}")["context"]
        text = (formula_minion.ROOT / "salt" / template).read_text()
        return self.salt["file.apply_template_on_contents"](text, "jinja", context, None, "base")

    def command(self, template, folder):
        """Return a unit's command, for the library in `folder`."""
        options = dict(re.findall(r"(?m)^(\w+)=(.*)", self.unit(template)))
        return options["ExecStart"].replace(self.chunk(__id__="rpiomega.library")["name"], str(folder)).split()


@pytest.fixture(scope="module")
def manager(tmp_path_factory, machine_grains):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "sync", lambda: None)
        return Manager(tmp_path_factory.mktemp("manager"), machine_grains)


@pytest.mark.parametrize("template", [*DAEMONS, "dashboard/files/facts@.service"])
def test_the_library_has_the_program_of_each_unit(manager, template):
    _, _, launcher, module, *_ = manager.command(template, manager.library)
    assert launcher == f"{manager.library}/omega/run.py"
    folder = manager.library / "current"
    assert 'if __name__ == "__main__":' in (folder / f"{module.replace('.', '/')}.py").read_text()
    if template != "dashboard/files/dashboard.service":  # it needs Debian's Flask
        subprocess.run([library.PYTHON, "-BES", "-c", f"import {module}"], cwd=folder, check=True)


@pytest.mark.parametrize(("template", "state"), DAEMONS.items())
def test_new_code_changes_a_unit_that_the_daemons_state_watches(manager, template, state):
    assert library.installed_digest(manager.library) in manager.unit(template)
    unit_state = manager.chunk(source=f"salt://{template}")["__id__"]
    assert {"file": unit_state} in manager.chunk(__id__=state)["watch"]


@pytest.mark.parametrize("name", ["fence", "replication"])
def test_busy_apps_cannot_starve_the_daemons_of_the_lease(manager, name):
    """`Nice=` has no effect between cgroups. tests/vm/test_failover.py overloads a primary."""
    assert "CPUWeight=10000" in manager.unit(f"replication/files/{name}.service").splitlines()


def test_new_code_reloads_the_fence_because_its_end_would_kill_the_apps(manager, tmp_path):
    assert manager.chunk(__id__="replication.fence")["reload"]
    command = manager.command("replication/files/fence.service", tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        address = f"@rpiomega-fence-{os.getpid()}"
        systemd.bind(address.replace("@", "\0"))
        systemd.settimeout(30)
        # A copy of the library, so that the fence sees no lease of this machine.
        subprocess.run(["cp", "--archive", f"{manager.library}/.", tmp_path], check=True)
        with open(tmp_path / "omega/system/layout.py", "a") as layout:
            layout.write(f"APP_RUNTIME = {str(tmp_path / 'apps')!r}\n")
        with subprocess.Popen(command, env={"NOTIFY_SOCKET": address}) as fence:
            try:
                assert b"READY=1" in systemd.recv(100)
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(os, "sync", lambda: None)
                    launcher = {"omega/run.py": (tmp_path / "omega/run.py").read_bytes()}
                    library.install({**launcher, "omega/replication/fence.py": b"raise SystemExit(42)"}, tmp_path)
                fence.send_signal(signal.SIGHUP)
                assert fence.wait(30) == 42
            finally:
                fence.kill()


def test_the_programs_can_read_their_settings_and_agree_on_the_deputy(manager):
    def settings(kind, state):
        return schema.decode(kind, json.loads(json.dumps(manager.chunk(__id__=state)["dataset"])), state)

    site = settings(SiteOutline, "dashboard.settings")
    assert list(site.nodes) == ["pi1", "pi3", "pi2", "pi4"]
    assert site.all_nodes["cloud-1"].cloud.provider == "aws"
    assert site.monitoring_deputy == "pi2"
    assert site.dashboard.tiles == {key: TileOutline(**tile) for key, tile in SITE["dashboard"]["tiles"].items()}
    assert settings(MonitoringSettings, "monitoring.collector.settings").deputy.node == "pi1"


def test_the_nodes_own_ports_stay_closed_at_an_apps_address(manager):
    node = NodeSettings(**manager.chunk(__id__="apps.addresses.settings")["dataset"])
    assert {22, 2377, 4789, 5493} <= set(node.ports)
    assert node.ingress and not node.relay
