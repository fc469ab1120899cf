"""Runs the commands of docs/tutorial.md on blank boards. `make bench ONLY=evening` times them.

The questions are answered in a terminal. Options name the lab's network and SSH key, and the site file also gets the
addresses of the lab's stand-ins.
"""

import contextlib
import json
import os
import pty
import re
import select
import shlex
import subprocess
import time
from pathlib import Path

import installed
import pebble
import pytest
import set_up_costs
import yaml
from lab_cluster import InstalledCluster
from ntfy import TOPIC, Ntfy

from rpiomega_lab import ingress, usb_disk

pytestmark = pytest.mark.long
TUTORIAL = Path(__file__).parents[2] / "docs/tutorial.md"
DOMAIN = "evening.test"
PASSWORD = "raspberry $pie"
TOKEN = "right-s3cret"
# Imager's default.
REQUIRE_PASSWORD = f"echo {shlex.quote(f'pi:{PASSWORD}')} | chpasswd && rm /etc/sudoers.d/010_pi-nopasswd"
# The tutorial's file, with an image that the lab has.
COMPOSE_FILE = """\
services:
  nginx:
    image: python:3-slim
    command: sh -c "echo welcome > /html/index.html && exec python -m http.server -d /html 80"
    init: true
    volumes: ["html:/html"]
    ports: ["8080:80"]
volumes:
  html:
"""


class Evening:
    """Runs the tutorial's commands in their order."""

    def __init__(self, cluster):
        self.cluster = cluster
        blocks = re.findall(r"^```sh\n(.*?)^```", TUTORIAL.read_text(), re.MULTILINE | re.DOTALL)
        self.remaining = [shlex.split(line) for block in blocks for line in block.splitlines()]
        self.seconds = {}

    def run_next(self, *options, answers=None):
        """Run the next command, which must succeed; return its output. `answers`: see `converse`."""
        program, *arguments = self.remaining.pop(0)
        assert program == "rpiomega"
        started = time.monotonic()
        output = converse(self.cluster, [*arguments, *options], answers or {})
        self.seconds[shlex.join(arguments)] = round(time.monotonic() - started, 1)
        return output


def converse(cluster, arguments, answers):
    """Run a command with a terminal as its input; return its output.

    :param answers: {a part of a question: its answer}, in the order of the questions. Any further question fails
    """
    keyboard, terminal = pty.openpty()
    streams = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    # In a session of its own, the command cannot ask at the terminal of pytest.
    process = subprocess.Popen(cluster.command(*arguments), env=cluster.environment, start_new_session=True, **streams)
    output = ""
    try:
        for question, answer in answers.items():
            output += read_until(process.stdout, question, cluster.lab.timeout(60))  # getpass discards earlier input
            os.write(keyboard, f"{answer}\n".encode())
        os.write(keyboard, b"\x04")  # Ctrl-D
        output += process.communicate(timeout=cluster.lab.timeout(3000))[0].decode()
    finally:
        process.kill()
        os.close(keyboard)
        os.close(terminal)
        print(f"$ rpiomega {shlex.join(arguments)}\n{output}")
    assert process.returncode == 0
    return output


def read_until(stream, text, timeout):
    output = b""
    while text.encode() not in output:
        is_readable = select.select([stream], [], [], timeout)[0]
        chunk = os.read(stream.fileno(), 4096) if is_readable else b""
        assert chunk, f"it has not asked for {text}: {output.decode()}"
        output += chunk
    return output.decode()


def install_pebble(cluster):
    """Give the blank master the stand-ins for Let's Encrypt and the DNS provider."""
    proxy = yaml.safe_load(cluster.lab.site_file.read_text())["rpiomega"]["sources"]["apt_proxy"]
    apt = f"apt-get -qqy --no-install-recommends -o Acquire::http::Proxy={proxy}"
    script = f"{apt} update && {apt} install lego pebble"
    cluster.on(cluster.master, f"{script}\n{pebble.INSTALL}\n{pebble.WRAP_LEGO_AS_DESEC}", timeout=600)


def init(evening, token, alert_url):
    lab = evening.cluster.lab
    stand_ins = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    lab.site_file.unlink()
    answers = {
        "Cluster name": lab.name,
        "SSH user": "",
        "Current addresses": " ".join(lab.leased_address(name) for name in lab.node_names()),
        "static addresses": "y",
        "First of": lab.node_address(evening.cluster.master),
        "Serve your apps": "y",
        "One more free address": lab.address(ingress.HOST),
        "Domain,": DOMAIN,
        "DNS provider (": "desec",
        "email address": "me@example.org",
        "DESEC_TOKEN": token,
        "Back up to this disk": "y",
        "URL of your ntfy topic": alert_url,
    }
    with contextlib.chdir(lab.folder):
        output = evening.run_next(f"--network={lab.subnet}", f"--key={lab.key}.pub", answers=answers)
    for key in ("cluster", "nodes", "ingress"):
        del stand_ins[key]
    evening.cluster.edit_site(**stand_ins, ingress={"acme": pebble.SETTINGS})
    return output


def files_with(text, *folders):
    found = subprocess.run(["grep", "-rlsF", text, *folders], capture_output=True, text=True, check=False)
    return found.stdout.splitlines()


@pytest.mark.usefixtures("restic")
def test_five_commands_and_one_apply_give_an_app_with_a_tested_backup(make_lab, tmp_path, monkeypatch):
    cluster = InstalledCluster(make_lab("evening", 3, ingress=True, b2=True), installed.install(tmp_path / "installed"))
    usb_disk.plug_in(cluster.lab, "rpiomega-2")
    install_pebble(cluster)
    phone = Ntfy(cluster.lab)
    cluster.on(cluster.master, set_up_costs.START_COUNTING)
    for node in cluster.names:
        cluster.on(node, REQUIRE_PASSWORD)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # the logs, and the token until it is used
    (tmp_path / "web").mkdir()
    (tmp_path / "web/compose.yaml").write_text(COMPOSE_FILE)
    evening = Evening(cluster)
    assert len(evening.remaining) == 5
    assert evening.remaining.pop(0) == ["uv", "tool", "install", "."]  # `installed` has done the same

    output = init(evening, TOKEN, f"{phone.url}/{TOPIC}")
    assert files_with(TOKEN, cluster.lab.folder) == []
    output += evening.run_next(answers={"Password of pi": PASSWORD})  # up
    set_up_costs.check(lambda script: cluster.on(cluster.master, script))
    assert PASSWORD not in output and TOKEN not in output
    assert files_with(TOKEN, cluster.lab.folder, tmp_path / "state") == []
    assert TOPIC not in output and files_with(TOPIC, cluster.lab.folder, tmp_path / "state") == []
    assert [message["title"] for message in phone.take_messages(1)] == ["Test alert"]
    assert f"https://web.{DOMAIN}" in evening.run_next()  # deploy
    root = tmp_path / "root.pem"  # stands for the roots that a phone has
    root.write_text(cluster.on(cluster.master, pebble.PRINT_ROOT))
    assert ingress.get(cluster.lab.address(ingress.HOST), f"web.{DOMAIN}", root) == b"welcome\n"
    assert "web started from" in evening.run_next()  # backup drill
    assert evening.remaining == []
    assert [cluster.count_applies(node) for node in cluster.names] == [1, 1, 1]

    cluster.lab.results.mkdir(exist_ok=True)
    (cluster.lab.results / "seconds.json").write_text(json.dumps(evening.seconds))
    cluster.must("backup", "kit", "--check", str(cluster.lab.folder / f"rpiomega-kit-{cluster.lab.name}.txt"))
    assert usb_disk.MOUNT_POINT in cluster.on("rpiomega-2", "findmnt --fstab")
    assert "updates: auto" in cluster.must("ps", "web")
    cluster.must("status")
    cluster.must("verify")
