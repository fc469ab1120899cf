"""What the section `scale` of `make bench` does with its large cluster."""

from __future__ import annotations

import time
import urllib.request
from typing import TYPE_CHECKING

from omega.core.polling import until
from rpiomega_lab.engine import LabError
from tests.bench.compose import deploy
from tests.bench.meter import Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

RETURN_TIMEOUT = 1200  # seconds; all nodes boot at once on the same cores
APP = """\
services:
  web:
    image: python:3-slim
    command: sh -c "cd /data && date +%s >> starts && exec httpd -f -p 8000"
    init: true
    volumes: ["data:/data"]
    ports: ["8401:8000"]
volumes:
  data:
"""
STACK = """\
services:
  web:
    image: python:3-slim
    command: httpd -f -p 8000
    init: true
    deploy: {mode: global, endpoint_mode: dnsrr}
"""


def operate(meter: Meter, section: Section) -> None:
    """Measure everyday commands, and how long the cluster has errors after a power cut."""
    last = meter.lab.node_names()[-1]
    meter.ssh_all("docker pull --quiet python:3-slim")
    section.time(meter, "status", lambda: meter.rpiomega("status"))
    section.time(meter, "deploy", lambda: deploy(meter, "app", {"compose.yaml": APP}, "--node", last), runs=1)
    section.time(meter, "deploy global", lambda: deploy(meter, "everywhere", {"compose.yaml": STACK}), runs=1)
    section.time(meter, "upgrade plan", lambda: meter.rpiomega("upgrade", "--dry-run"), runs=1)

    def has_returned() -> bool:
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with browser.open(f"http://{meter.lab.node_address(last)}:8401/starts", timeout=5) as response:
            if len(response.readlines()) < 2:
                raise LabError("the app has lost its data")
        return bool(meter.rpiomega("status"))

    with section.attempt("power cut"):
        started = meter.cut_power()
        until(has_returned, RETURN_TIMEOUT, "the app, and no error in status", (LabError, OSError), pause=10)
        section.data["times"]["power cut"] = {"seconds": round(time.monotonic() - started, 1)}
