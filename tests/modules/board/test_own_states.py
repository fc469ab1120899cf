"""The owner's salt/ and pillar/, rendered by real Salt with the roots and the pillars of the master's configuration."""

import logging
from pathlib import Path

import pytest
import yaml

from omega.agent.board import Board
from omega.board.formula import site_tree
from omega.board.formula.site_files import SiteFiles
from omega.board.salt.master import Master
from omega.system import layout
from omega.system.pillar import OURS_ONLY

ROOT = Path(__file__).resolve().parents[3]
SITE = "rpiomega: {cluster: o, nodes: {pi1: {address: 10.0.0.1, roles: [master, manager]}, pi2: {address: 10.0.0.2}}}"
SECRET = "hunter2"
OWN = {
    "salt/top.sls": "base: {'*': [mine], pi2: [vim]}",
    "salt/formulas/vim-formula/vim/init.sls": "vim: test.nop",
    "pillar/top.sls": "base: {pi2: [mail]}",
    "pillar/mail.sls": f"mail: {SECRET}-{{{{ grains['id'] }}}}",
    "salt/mine.sls": "mine: test.nop",
}


@pytest.fixture
def options(tmp_path):
    """Return a function that gives the master the owner's files, and returns the Salt options of a node."""
    import salt.config

    def options(name, files):
        board = Board(tmp_path)
        SiteFiles(SITE, expected={"site.sls": site_tree.digest(b"")}).on(board).apply()
        for file, text in files.items():
            path = Path(board.path(layout.SITE_FOLDER), file)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        text = Master("onedir").on(board)._files()[0].text
        for folder in ("/srv/rpiomega", "/etc/rpiomega", "/var/cache"):
            text = text.replace(folder, f"{tmp_path}{folder}")
        master = yaml.safe_load(text.replace(f"{tmp_path}{layout.FORMULA}", str(ROOT)))
        opts = dict(salt.config.minion_config(None))
        keys = ("file_roots", "pillar_roots", "pillar_dirs", "ext_pillar", "lazy_loader_strict_matching")
        opts |= {key: master[key] for key in keys}
        return opts | {"id": name, "grains": {"id": name}, "file_client": "local", "cachedir": str(tmp_path / "cache")}

    return options


def pillar(opts, override=None):
    import salt.pillar

    return salt.pillar.Pillar(opts, opts["grains"], opts["id"], "base", pillar_override=override).compile_pillar()


def top(opts, override=None):
    import salt.state

    with salt.state.HighState(dict(opts), override) as high:
        return high.top_matches(high.get_top())["base"]


def test_the_owners_top_file_adds_to_ours_unless_it_is_left_out(options):
    opts = options("pi2", OWN)
    ours = top(opts, OURS_ONLY)
    assert "docker" in ours
    assert top(opts) == [*ours, "mine", "vim"]
    assert Path(opts["file_roots"]["base"][-1], "vim/init.sls").exists()


def test_a_node_gets_only_its_part_of_the_owners_pillar(options):
    data = pillar(options("pi2", OWN))
    assert (data["mail"], data["rpiomega"]["cluster"], data.get("_errors")) == (f"{SECRET}-pi2", "o", None)
    assert "mail" not in pillar(options("pi1", OWN))


@pytest.mark.parametrize(
    ("file", "text", "named"),
    [
        ("pillar/mail.sls", f"a: 1\nmail: {SECRET}: x", "pillar/mail.sls"),
        ("pillar/mail.sls", f"mail: {SECRET}\nb: {{{{ missing }}}}", "pillar/mail.sls, line 2"),
        ("pillar/top.sls", f"base: [{SECRET}", "pillar/top.sls"),
        ("pillar/top.sls", "base: {pi2: [absent]}", "absent"),
        ("pillar/mail.sls", "rpiomega: {cluster: other}", "reserved"),
    ],
    ids=["yaml", "jinja", "top", "missing", "our key"],
)
def test_an_error_in_the_pillar_names_the_file_shows_no_secret_and_spares_our_runs(options, caplog, file, text, named):
    opts = options("pi2", OWN | {file: text})
    with caplog.at_level(logging.INFO):
        (error,) = pillar(opts)["_errors"]
    assert named in error
    assert SECRET not in error + caplog.text
    ours = pillar(opts, OURS_ONLY)
    assert (ours.get("_errors"), "rpiomega_secrets" in ours) == (None, True)
