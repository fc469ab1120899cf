"""Runs the commands of docs/tutorial.md on blank boards. `make bench ONLY=evening` times them.

Options stand in for the answers that an owner types, except for the boards' password. The site file also gets the
addresses of the lab's stand-ins.
"""

import contextlib
import json
import os
import pty
import re
import shlex
import subprocess
import time
from pathlib import Path

import installed
import pebble
import pytest
import yaml
from lab_cluster import InstalledCluster

from rpiomega_lab import ingress, usb_disk

pytestmark = pytest.mark.long
TUTORIAL = Path(__file__).parents[2] / "docs/tutorial.md"
DOMAIN = "evening.test"
PASSWORD = "raspberry $pie"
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

    def run_next(self, *answers, password=""):
        """Run the next command, which must succeed; return its output. With a `password`, it must ask for that."""
        program, *arguments = self.remaining.pop(0)
        assert program == "rpiomega"
        started = time.monotonic()
        if password:
            output = type_password(self.cluster, arguments, password)
        else:
            output = self.cluster.must(*arguments, *answers, timeout=3000)
        self.seconds[shlex.join(arguments)] = round(time.monotonic() - started, 1)
        return output


def type_password(cluster, arguments, password):
    """Run a command in a terminal, and answer its only question; return its output."""
    keyboard, terminal = pty.openpty()
    streams = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    # In a session of its own, the command cannot ask at the terminal of pytest.
    process = subprocess.Popen(cluster.command(*arguments), env=cluster.environment, start_new_session=True, **streams)
    try:
        output = b""
        while b"Password of pi" not in output:  # getpass discards what is typed before
            chunk = os.read(process.stdout.fileno(), 4096)
            assert chunk, f"it has not asked: {output.decode()}"
            output += chunk
        os.write(keyboard, f"{password}\n\x04".encode())  # Ctrl-D ends a second question
        output += process.communicate(timeout=cluster.lab.timeout(3000))[0]
    finally:
        process.kill()
        os.close(keyboard)
        os.close(terminal)
    print(output.decode())
    assert process.returncode == 0
    return output.decode()


def init(evening):
    lab = evening.cluster.lab
    stand_ins = yaml.safe_load(lab.site_file.read_text())["rpiomega"]
    lab.site_file.unlink()
    answers = [f"--host={lab.leased_address(name)}" for name in lab.node_names()]
    answers += [f"--cluster={lab.name}", f"--first-address={lab.node_address(evening.cluster.master)}"]
    answers += [f"--ingress={lab.address(ingress.HOST)}", f"--domain={DOMAIN}", f"--key={lab.key}.pub"]
    with contextlib.chdir(lab.folder):
        evening.run_next(*answers)
    for key in ("cluster", "nodes", "ingress"):
        del stand_ins[key]
    evening.cluster.edit_site(**stand_ins, ingress={"acme": pebble.SETTINGS})


def get_certificate(evening, folder):
    """Return the file with the root of the stand-in for Let's Encrypt, which stands for those that a phone has."""
    cluster = evening.cluster
    cluster.on(cluster.master, f"{pebble.INSTALL}\napt-get install -qqy lego\n{pebble.WRAP_LEGO}", timeout=600)
    token_file = pebble.token_file(folder, "right-token")
    evening.run_next("--provider=exec", "--email=me@example.org", f"--token-file={token_file}")
    root = folder / "root.pem"
    root.write_text(cluster.on(cluster.master, pebble.PRINT_ROOT))
    return root


@pytest.mark.usefixtures("restic")
def test_eight_commands_give_an_app_that_a_phone_opens_and_a_passed_drill(make_lab, tmp_path, monkeypatch):
    cluster = InstalledCluster(make_lab("evening", 3, ingress=True), installed.install(tmp_path / "installed"))
    usb_disk.plug_in(cluster.lab, "rpiomega-2")
    for node in cluster.names:
        cluster.on(node, REQUIRE_PASSWORD)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "web").mkdir()
    (tmp_path / "web/compose.yaml").write_text(COMPOSE_FILE)
    evening = Evening(cluster)
    assert len(evening.remaining) <= 8
    assert evening.remaining.pop(0) == ["uv", "tool", "install", "."]  # `installed` has done the same

    init(evening)
    assert PASSWORD not in evening.run_next(password=PASSWORD)  # up
    root = get_certificate(evening, tmp_path)
    assert f"https://web.{DOMAIN}" in evening.run_next()  # deploy
    assert ingress.get(cluster.lab.address(ingress.HOST), f"web.{DOMAIN}", root) == b"welcome\n"
    evening.run_next("--yes")  # backup init
    assert "web started from" in evening.run_next()  # backup drill
    evening.run_next()  # backup kit
    assert evening.remaining == []

    cluster.lab.results.mkdir(exist_ok=True)
    (cluster.lab.results / "seconds.json").write_text(json.dumps(evening.seconds))
    cluster.must("backup", "kit", "--check", f"rpiomega-kit-{cluster.lab.name}.txt")
    assert usb_disk.MOUNT_POINT in cluster.on("rpiomega-2", "findmnt --fstab")
    assert "updates: auto" in cluster.must("ps", "web")
    cluster.must("status")
    cluster.must("verify")
