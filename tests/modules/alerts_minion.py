"""Renders the state `alerts` and its files with Salt, and finds the programs that read them."""

import os
import pathlib
import shutil
import sys

import formula_minion
import salt.loader

from omega.board.site import nodes as site_nodes

NODES = {
    "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"address": "10.0.0.2", "roles": ["manager"]},
    "pi3": {"address": "10.0.0.3", "roles": ["manager"]},
    "pi4": {"address": "10.0.0.4"},
    "cloud": {"address": "10.9.0.1", "cloud": {"provider": "aws"}},
}


class Minion:
    """A node of a site with the section `monitoring`. `secrets` are those of the receivers, or None."""

    def __init__(self, root, grains, monitoring, secrets, name="pi1"):
        self.root = root
        opts = formula_minion.options(root)
        pillar = {"rpiomega": {"cluster": "omega", "nodes": NODES, "monitoring": monitoring}}
        pillar["rpiomega"]["backup"] = {"disk": "/mnt/usb", "node": "pi2"}
        pillar["rpiomega_deputy"] = site_nodes.monitoring_deputy(pillar["rpiomega"])
        pillar["rpiomega_secrets"] = {} if secrets is None else {"alerts": secrets}
        opts.update(id=name, pillar=pillar, grains={**grains, "id": name})
        self.functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
        self.chunks = self.functions["state.show_low_sls"]("alerts")
        assert all(isinstance(chunk, dict) for chunk in self.chunks), self.chunks

    def write(self, name):
        """Render the managed file with this base name into the minion's directory; return its path."""
        (chunk,) = [chunk for chunk in self.chunks if chunk["name"].endswith(f"/{name}")]
        source = formula_minion.ROOT / "salt" / chunk["source"].removeprefix("salt://")
        text = self.functions["file.apply_template_on_contents"](
            source.read_text(), "jinja", chunk["context"], None, "base"
        )
        (self.root / name).write_text(text)
        return self.root / name


def program(name):
    """Return the path of a program that bootstrap/workstation.sh unpacks into the virtual environment."""
    path = shutil.which(name, path=os.pathsep.join([f"{sys.prefix}/bin", os.environ["PATH"]]))
    assert path, f"{name} is missing: run `sh bootstrap/workstation.sh test`"
    return pathlib.Path(path).resolve()


def alertmanager_command():
    """Return the command that starts Alertmanager. Debian's build reads its templates from /usr/share/prometheus."""
    path = program("prometheus-alertmanager")
    share = path.parents[1] / "share"
    if not (share / "prometheus").is_dir():
        return [path]
    return ["bwrap", "--die-with-parent", "--dev-bind", "/", "/", "--ro-bind", share, "/usr/share", path]
