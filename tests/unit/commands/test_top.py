"""`rpiomega top` with made-up answers of the nodes."""

import json
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from omega.agent import rpc
from omega.board.usage import Usage
from omega.health.facts.owners import Owner
from omega.health.facts.power import PowerFacts
from omega.health.top import model
from omega.health.top.model import Consumer, Disk, DiskItem, NodeResources
from omega.health.top.resources import read_resources
from rpiomega.commands.cli import main
from rpiomega.errors import NodeError
from rpiomega.health.top import tables as render
from rpiomega.remote.session import Session

SITE = Path(__file__).resolve().parents[3] / "examples/site-three-nodes.sls"
GB = 10**9
WEB = Owner("app", "photos", "web")
DB = Owner("app", "photos", "db")
IDLE = NodeResources(Usage(cores=4), PowerFacts(0, None), 1.0, 0.0, [], [])
BUSY = replace(
    IDLE,
    io_wait=60.0,
    consumers=[
        Consumer(WEB, 20.0, GB, 0.0, {"one": GB}),
        Consumer(DB, 10.0, None, 0.0, {"one": GB}),
        Consumer(Owner("cluster", "rpiomega-backup"), 5.0, GB, 1e6),
    ],
    disks=[
        Disk("/", [DiskItem(model.UNUSED_IMAGES, size=4 * GB, is_complete=True)], used=9 * GB, free=GB),
        Disk("/mnt/usb", [DiskItem(model.DATA, WEB, "/mnt/usb/photos", 12 * GB)], used=900 * GB, free=900 * GB),
        Disk("/mnt/nas", [DiskItem(model.DATA, DB, "/mnt/nas/db")], problem="it is a share (nfs4)"),
    ],
)


@pytest.fixture
def answers():
    return {"rpiomega-master": IDLE, "rpiomega-2": BUSY, "rpiomega-3": IDLE}


@pytest.fixture
def run(answers, tmp_path, monkeypatch):
    def node(_session, name, _row):
        if name not in answers:
            raise NodeError("no route to host", "switch it on")
        return SimpleNamespace(step=lambda *_, **__: answers[name])

    monkeypatch.setattr(Session, "node", node)
    return lambda *words: CliRunner().invoke(main, ["top", *words, "--site", str(SITE), "--log-dir", str(tmp_path)])


def cells(result, first):
    """Return the other cells of the line that has the cell `first`."""
    rows = [re.split(r"\s{2,}", line.strip()) for line in result.stdout.splitlines()]
    [row] = [row for row in rows if first in row]
    row.remove(first)
    return row


def test_an_app_is_the_sum_of_its_services_and_a_gap_makes_a_lower_bound(run):
    assert cells(run(), "photos") == ["30%", ">1.0 GB", "-", ">12.0 GB", "1.0 GB", "-", "-"]
    assert cells(run("photos"), "db") == ["rpiomega-2", "10%", "?", "-", "?", "1.0 GB", "-", "-"]


def test_what_only_docker_knows_is_not_shown_as_nothing_while_it_is_down(run, answers):
    answers["rpiomega-2"] = replace(BUSY, docker_error="Docker does not respond")
    assert cells(run(), "photos")[-3:] == ["?", "?", "?"]


def test_a_disk_has_its_rest_and_the_command_that_frees_it(run):
    result = run("rpiomega-2")
    assert cells(result, "the rest") == ["5.0 GB"]
    assert cells(result, "unused images")[1].startswith("rpiomega ssh rpiomega-2 -- ")


def test_a_warning_names_what_keeps_the_disk_busy(run):
    [warning] = [line for line in run().stdout.splitlines() if line.startswith("warning")]
    assert "rpiomega-2" in warning and "rpiomega-backup" in warning


def test_the_other_nodes_are_shown_while_one_is_off(run, answers):
    del answers["rpiomega-master"]
    result = run("--json")
    assert (result.exit_code, list(json.loads(result.stdout))) == (1, ["rpiomega-2", "rpiomega-3"])
    assert "rpiomega-master" in result.stderr


def test_a_name_is_unknown_only_if_all_nodes_have_answered(run, answers):
    assert run("wiki").exit_code == 2
    del answers["rpiomega-3"]
    assert run("wiki").exit_code == 1


@pytest.mark.parametrize("number", [0, -1, 2**64, None])
@pytest.mark.parametrize("words", [(), ("photos",), ("rpiomega-3",)])
def test_a_hostile_answer_prints_no_escape_and_does_not_crash(run, answers, number, words):
    text = "\x1b[2J\n{ssh}"
    items = [DiskItem(kind, WEB, text, number or 0) for kind in model.ITEM_KINDS]
    disks = [Disk(text, items, number, number), Disk(text, items, problem=text)]
    consumers = [Consumer(WEB, number, number, number, {text: number})]
    usage = Usage(*[number] * 8)
    answers["rpiomega-3"] = NodeResources(
        usage, PowerFacts(number or 0, number), number, number, consumers, disks, text
    )
    result = run(*words)
    assert (result.exit_code, "\x1b" in result.output) == (0, False)


def test_a_name_that_is_not_safe_in_a_command_is_refused():
    answer = replace(IDLE, consumers=[Consumer(Owner("app", "a; reboot"))])
    with pytest.raises(ValueError, match="name"):
        rpc.decode_result(read_resources, rpc.to_json(answer))


def test_each_kind_of_item_has_a_description():
    assert set(render.ITEMS) == set(model.ITEM_KINDS)
