"""The board program end to end: its zipapp, run by a bare Python on a fake root directory."""

import dataclasses
import importlib
import json
import os
import pkgutil
import subprocess
import sys
import typing
from pathlib import Path

import commands
import pytest
import yaml

from omega import board as step_package
from omega.agent.board import Board
from omega.agent.call import Call
from omega.agent.files import FileStep
from omega.agent.step import Step
from omega.backup.jobs import read_backup_state
from omega.backup.status import BackupState
from omega.board.clock import Clock
from omega.board.machineid import Identity, read_identity
from omega.board.network.stack import WifiSettings
from omega.board.network.static_address import ConfigureNetwork
from omega.board.salt.inventory import Inventory, SaltSpec, ServedFile, read_inventory
from omega.board.salt.keys import read_fingerprint, read_minion_keys
from omega.board.salt.master import Master
from omega.board.salt.minion import Minion
from omega.board.salt.salt_onedir import AptRepository
from omega.board.sources import ConfigureSources
from omega.cluster.membership import Membership, read_membership
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.node import read_facts
from omega.health.facts.ports import Endpoint, probe_ports
from omega.system import schema
from rpiomega.remote import agent

PI_CMDLINE = "console=tty1 root=PARTUUID=deadbeef-02 rootwait\n"
TREE = {
    "etc/hostname": "raspberrypi\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 raspberrypi\n",
    "etc/cloud/cloud.cfg": "preserve_hostname: false\n",
    "boot/firmware/cmdline.txt": PI_CMDLINE,
    "proc/cmdline": PI_CMDLINE,
    "proc/device-tree/model": "Raspberry Pi 4 Model B Rev 1.5\0",
    "sys/fs/cgroup/cgroup.controllers": "cpuset cpu io pids\n",
    "etc/os-release": 'ID=debian\nVERSION_CODENAME=trixie\nPRETTY_NAME="Debian GNU/Linux 13 (trixie)"\n',
}
STEPS = [
    {"step": "omega.board.hostname.Hostname", "args": {"name": "pi1", "nodes": {"pi1": "10.0.0.1", "pi2": "10.0.0.2"}}},
    {"step": "omega.board.cmdline.Cmdline", "args": {}},
    {
        "step": "omega.board.sources.ConfigureSources",
        "args": {"apt_proxy": "http://user:hush@cache:3142", "pip_index": "http://cache:5000/simple/"},
    },
]


@pytest.fixture
def board(tmp_path):
    """Return the root of a board."""
    root = tmp_path / "board"
    for name, text in TREE.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")
    return root


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a job; returns its events and exit code."""
    program = tmp_path / "node.pyz"
    program.write_bytes(agent.zipapp())

    def call(root, steps=STEPS, dry_run=False, python=sys.executable):
        job = {"root": str(root), "steps": steps, "dry_run": dry_run}
        # -I: nothing of this machine's packages, as on a board; the zip archive is the job's whole world.
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([python, "-I", "-S", program], text=True, **pipes) as process:
            # Input stays open to the end: EOF means that the workstation has disconnected.
            process.stdin.write(json.dumps(job) + "\n")
            process.stdin.flush()
            events = [json.loads(line) for line in process.stdout if line.strip()]
            assert process.stderr.read() == ""
        return events, process.returncode

    return call


def snapshot(root):
    """Return everything below a directory."""
    return {path.relative_to(root): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def outcomes(events):
    """Return step -> status."""
    return {event["step"]: event["status"] for event in events if event["event"] == "done"}


def test_dry_run_shows_true_diffs_and_touches_nothing(board, run):
    before = snapshot(board)
    events, code = run(board, dry_run=True)
    assert code == 0
    assert snapshot(board) == before
    assert set(outcomes(events).values()) == {"would change"}
    diff = next(event["diff"] for event in events if event.get("step") == "cmdline" and event["event"] == "done")
    assert diff[0] == "--- /boot/firmware/cmdline.txt"
    assert f"-{PI_CMDLINE.strip()}" in diff
    assert f"+{PI_CMDLINE.strip()} cgroup_enable=memory cgroup_memory=1" in diff


def test_a_run_matches_the_dry_run_and_is_idempotent(board, run):
    said, _ = run(board, dry_run=True)
    did, code = run(board)
    assert code == 0
    diffs = [[event["diff"] for event in events if event["event"] == "done"] for events in (said, did)]
    assert diffs[0] == diffs[1]
    assert (board / "etc/hostname").read_text() == "pi1\n"
    assert "127.0.1.1 pi1\n" in (board / "etc/hosts").read_text()
    assert "10.0.0.2\tpi2\n" in (board / "etc/hosts").read_text()
    assert "preserve_hostname: true" in (board / "etc/cloud/cloud.cfg.d/99-rpiomega-hostname.cfg").read_text()
    assert (board / "boot/firmware/cmdline.txt.before-rpiomega").read_text() == PI_CMDLINE
    before = snapshot(board)
    again, _ = run(board)
    assert set(outcomes(again).values()) == {"ok"}
    assert snapshot(board) == before
    assert not list(board.rglob("*.rpiomega"))


def test_a_reboot_is_requested_until_the_flags_are_active(board, run):
    def reboot():
        events, _ = run(board)
        return next(event["reboot"] for event in events if event["event"] == "done" and event["step"] == "cmdline")

    assert reboot()
    assert reboot()  # written, yet the running kernel does not know
    (board / "sys/fs/cgroup/cgroup.controllers").write_text("cpu memory\n", encoding="utf-8")
    assert not reboot()


def test_a_container_is_not_asked_to_reboot(board, run):
    (board / "run/systemd").mkdir(parents=True)
    (board / "run/systemd/container").write_text("docker\n", encoding="utf-8")
    events, _ = run(board)
    done = next(event for event in events if event["event"] == "done" and event["step"] == "cmdline")
    assert not done["reboot"]
    assert "its host's kernel" in done["notes"][0]


def test_our_settings_override_the_user_data_of_cloud_init(board, run):
    (board / "boot/firmware/user-data").write_text("hostname: raspberrypi\nmanage_etc_hosts: localhost\n")
    run(board)
    (drop_in,) = board.glob("etc/systemd/system/cloud-.service.d/*.conf")
    settings = board / drop_in.read_text().partition("\nEnvironment=CLOUD_CFG=/")[2].strip()
    assert yaml.safe_load(settings.read_text()) == {"preserve_hostname": True, "manage_etc_hosts": False}


def test_a_source_removed_from_the_site_file_is_removed_from_the_board(board, run):
    run(board)
    proxy, pip = board / "etc/apt/apt.conf.d/80rpiomega-proxy", board / "etc/xdg/pip/pip.conf"
    assert "trusted-host = cache" in pip.read_text()
    assert proxy.exists()
    run(board, [{"step": "omega.board.sources.ConfigureSources", "args": {"apt_proxy": "", "pip_index": ""}}])
    assert not proxy.exists()
    assert not pip.exists()


def test_ca_certificates_missing_from_the_bundle_are_detected(board):
    pem = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----"
    step = ConfigureSources(ca=f"the site's\n{pem}\n").on(Board(str(board)))
    step.apply()
    bundle = board / "etc/ssl/certs/ca-certificates.crt"
    bundle.parent.mkdir(parents=True)
    bundle.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    assert step.check().lines == ["build the bundle of certificate authorities"]
    bundle.write_text(bundle.read_text() + pem + "\n")
    assert step.check().lines == []


def test_an_unmanaged_pip_configuration_is_kept(board, run):
    path = board / "etc/xdg/pip/pip.conf"
    path.parent.mkdir(parents=True)
    path.write_text("[global]\nno-color = 1\n", encoding="utf-8")
    events, _ = run(
        board, [{"step": "omega.board.sources.ConfigureSources", "args": {"apt_proxy": "", "pip_index": ""}}]
    )
    assert outcomes(events) == {"sources": "ok"}


def test_credentials_in_a_sources_address_reach_no_event(board, run):
    events, _ = run(board, dry_run=True)
    assert "hush" not in json.dumps(events)
    assert "http://***@cache:3142" in json.dumps(events)


def test_a_file_that_cannot_be_written_ends_the_step_with_a_hint(board, run):
    blocked = board / "etc/apt"
    blocked.write_text("a file where a folder should be", encoding="utf-8")
    events, code = run(board)
    assert code == 1
    failed = events[-1]
    assert (failed["event"], failed["step"]) == ("failed", "sources")
    assert "80rpiomega-proxy cannot be written" in failed["message"]
    assert failed["hint"]


def test_armbian_without_memory_cgroup_gets_its_own_file_edited(board, run):
    (board / "boot/firmware/cmdline.txt").unlink()
    (board / "boot/armbianEnv.txt").write_text("verbosity=1\n", encoding="utf-8")
    run(board)
    assert "extraargs=cgroup_enable=memory cgroup_memory=1" in (board / "boot/armbianEnv.txt").read_text()


def test_an_unknown_board_gets_manual_steps(board, run):
    (board / "boot/firmware/cmdline.txt").unlink()
    events, code = run(board, [STEPS[1]])
    assert code == 0
    note = next(event["notes"][0] for event in events if event["event"] == "done")
    assert "Raspberry Pi 4 Model B Rev 1.5 has no known boot file: add cgroup_enable=memory cgroup_memory=1" in note


def test_the_same_sources_give_the_same_archive_and_no_cache_files():
    agent.zipapp.cache_clear()
    first = agent.zipapp()
    agent.zipapp.cache_clear()
    assert agent.zipapp() == first
    assert b"__pycache__" not in first


def test_an_old_python_gets_a_clear_error():
    text = (Path(__file__).parents[3] / "_utils/omega/agent/__main__.py").read_text()
    program = f"import sys; sys.version_info = (3, 7, 3); exec({text!r})"
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert process.returncode == 1
    assert json.loads(process.stdout)["message"] == "Python 3.7 is too old, 3.9 is needed"


def test_a_disconnect_ends_the_job_between_steps(board, tmp_path):
    program = tmp_path / "node.pyz"
    program.write_bytes(agent.zipapp())
    job = {"root": str(board), "steps": STEPS * 500, "dry_run": True}
    command = [sys.executable, "-I", "-S", program]
    options = {"capture_output": True, "text": True, "timeout": commands.TIMEOUT}
    process = subprocess.run(command, input=json.dumps(job) + "\n", **options)
    assert process.returncode == 1
    assert json.loads(process.stdout.splitlines()[-1])["event"] == "cancelled"


@pytest.mark.parametrize(
    ("item", "said"),
    [
        ({"step": "polish"}, "polish"),
        ({"step": "polish.Polish"}, "polish.Polish"),
        ({"step": "omega.board.swap.File"}, "omega.board.swap.File"),
        ({"step": "omega.board.hostname.Hostname", "args": {}}, "Hostname: missing: name"),
        ({"step": "omega.board.swap.Swap", "args": {"swpa": "off"}}, "Swap: unknown: swpa"),
        ({"step": "omega.board.hostname.Hostname", "args": {"name": "pi1", "nodes": {"pi2": 2}}}, "Hostname.nodes.pi2"),
        (Call.of(read_minion_keys, {}, "60").to_json(), "timeout: expected float"),
        (
            {"step": "omega.agent.call.Call", "args": {"request": {"function": "os.abort", "arguments": {}}}},
            "not listed",
        ),
        (
            {
                "step": "omega.board.network.static_address.ConfigureNetwork",
                "args": {"address": "10.0.0.1", "prefix": 24, "wifi": {"ssid": "a"}},
            },
            "wifi: missing: psk",
        ),
    ],
)
def test_an_invalid_job_is_rejected_before_its_first_step(board, run, item, said):
    before = snapshot(board)
    events, code = run(board, [*STEPS, item])
    assert (code, snapshot(board)) == (1, before)
    assert [event["event"] for event in events] == ["ready", "facts", "failed"]
    assert said in events[-1]["message"]


def test_requests_round_trip_to_the_board():
    repository = AptRepository("http://salt", "http://salt/key", "AB")
    wifi = WifiSettings("home", "ab" * 32, "GB")
    steps = [
        Clock(),
        ConfigureNetwork("10.0.0.1", 24, dns=["10.0.0.2"], wifi=wifi),
        Call.of(read_inventory, SaltSpec("3008", "auto", repository), [ServedFile("a", "b", 1)]),
        Call.of(probe_ports, "10.0.0.1", [], [Endpoint("pi2", "10.0.0.2", "tcp", 22)]),
    ]
    assert [Step.from_json(json.loads(json.dumps(step.to_json()))) for step in steps] == steps


def test_annotations_of_all_steps_can_be_evaluated_by_python_39():
    def visit(kind):
        if dataclasses.is_dataclass(kind):
            for field in dataclasses.fields(kind):
                assert not isinstance(field.type, str) or "|" not in field.type, f"{kind}.{field.name}: use Optional"
                visit(typing.get_type_hints(kind)[field.name])
        for parameter in typing.get_args(kind):
            visit(parameter)

    for module in pkgutil.iter_modules(step_package.__path__):
        importlib.import_module(f"{step_package.__name__}.{module.name}")
    for step in {step for base in (Step, FileStep) for step in base.__subclasses__()} - {FileStep, Call}:
        assert dataclasses.is_dataclass(step) and step.step_name
        visit(step)
        visit(Step.result_type(step))


def test_the_board_imports_only_the_steps_of_its_job():
    program = (
        "import sys; from omega.agent import job; job.Step.from_json({'step': 'omega.board.timezone.Timezone'});"
        "print(*(name for name in sys.modules if name.startswith('omega.board.')))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["omega.board.timezone"]


def test_results_round_trip_to_the_workstation(board, run):
    wanted = SaltSpec("3008", "onedir", AptRepository("http://salt", "http://salt/key", "AB"))
    steps = [
        (Call.of(read_membership), Membership),
        (Call.of(read_identity), Identity),
        (Call.of(read_inventory, wanted, [ServedFile("a", "b", 1)]), Inventory),
        (Master("onedir"), str),
        (Minion("pi1", "10.0.0.1", "onedir"), str),
        (Call.of(read_fingerprint), str),
        (
            Call.of(read_facts, FactsRequest(["swarm", "consul", "apps", "system", "storage", "damage", "master"])),
            NodeFacts,
        ),
        (Call.of(read_backup_state), BackupState),
    ]
    events, code = run(board, [step.to_json() for step, _ in steps], dry_run=True)
    assert code == 0, events[-1]
    done = {event["step"]: event["data"] for event in events if event["event"] == "done"}
    assert [type(schema.decode(step.result_type(), done[step.step_name], "")) for step, _ in steps] == [
        kind for _, kind in steps
    ]


def test_a_board_reports_whether_it_was_bootstrapped(board, run):
    def blank():
        events, _ = run(board, [Call.of(read_facts, FactsRequest(["system"])).to_json()], dry_run=True)
        return next(event["data"]["blank"] for event in events if event["event"] == "done")

    assert blank()
    (mark := board / "etc/rpiomega/node.json").parent.mkdir(parents=True, exist_ok=True)
    mark.write_text('{"cluster": "omega", "node": "pi1"}')
    assert not blank()


def test_uninterruptible_commands_continue_after_a_disconnect(tmp_path):
    """A package manager, or a boot loader's generator, that dies half-way leaves a mess."""
    program = (
        "import sys\nfrom omega.agent.board import Board\nfrom omega.agent.job import emit\n"
        "from omega.system import job, process\n"
        "board = Board(log=lambda text: emit('log', text=text))\n"
        "lines = 'for i in 1 2 3; do echo $i; sleep 0.1; done; echo done >' + sys.argv[1]\n"
        "with job.called_by(board.caller): process.must(['sh', '-c', lines], 'x', finish=True)\n"
    )
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as gone:
        subprocess.run([sys.executable, "-c", program, tmp_path / "end"], stdout=gone, check=True, timeout=30)
    assert (tmp_path / "end").read_text() == "done\n"
