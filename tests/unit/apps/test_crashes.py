"""What a node reads from the logs of its crashed containers."""

from types import SimpleNamespace

import pytest

from omega.apps.model.naming import APP_LABEL, SERVICE_LABEL, SUPERVISOR_LABEL
from omega.apps.run import crashes, docker_api
from omega.apps.run.crashes import Crashes
from omega.plans.operations import not_deployed
from omega.system import dockerd, local_api

JEMALLOC = "<jemalloc>: Unsupported system page size"
LOADER = "libz.so.1: ELF load command address/offset not page-aligned"
IPTABLES = "iptables v1.8.11 (legacy): can't initialize iptables table `nat': Table does not exist (do you need to"
NOT_PERMITTED = "iptables v1.8.11 (legacy): can't initialize iptables table `nat': Permission denied"
LONG = "OSError: " + "x" * 200  # its length is not valid UTF-8
APP = {APP_LABEL: "shop", SERVICE_LABEL: "db"}
TASK = {dockerd.SERVICE_NAME: "front_web"}
SUPERVISOR = {dockerd.SERVICE_NAME: "shop_supervisor", SUPERVISOR_LABEL: "shop"}


@pytest.mark.parametrize(
    ("labels", "statuses", "line", "expected"),
    [
        (APP, ["Restarting (134) 1 second ago"], JEMALLOC, Crashes(causes={"shop_db": "page_size"})),
        (APP, ["Exited (3)"], IPTABLES, Crashes(causes={"shop_db": "legacy_iptables"})),
        (APP, ["Exited (255)"], "exec /run.sh: exec format error", Crashes(causes={"shop_db": "exec_format"})),
        (APP, ["Exited (3)"], NOT_PERMITTED, Crashes()),
        (APP, ["Exited (1)"], "wrong password: hunter2", Crashes()),
        (TASK, ["Created", "Exited (127)"], LOADER, Crashes(causes={"front_web": "page_size"})),
        (TASK, ["Exited (0)", "Exited (134)"], JEMALLOC, Crashes()),
        (SUPERVISOR, ["Up 1 second", "Exited (1)"], LONG, Crashes(supervisors={"shop": LONG})),
        (SUPERVISOR, ["Exited (255)"], "pulling nginx", Crashes()),
    ],
)
def test_only_the_last_crash_counts_and_only_a_supervisor_is_quoted(monkeypatch, labels, statuses, line, expected):
    containers = [{"Id": "1", "Labels": labels, "Status": status} for status in statuses]
    frame = b"\2\0\0\0" + (len(line) + 1).to_bytes(4, "big") + f"{line}\n".encode()
    response = local_api.Response(200, frame.decode(errors="replace"), None)
    monkeypatch.setattr(docker_api, "containers", lambda: containers)
    monkeypatch.setattr(local_api, "request", lambda *_: response)
    assert crashes.read() == expected


@pytest.mark.parametrize("line", [JEMALLOC, IPTABLES, "no such table"])
def test_a_deployment_that_fails_over_the_kernel_names_the_remedy(line):
    cluster = SimpleNamespace(show_service_logs=print)
    error = not_deployed(cluster, "db has ended", "rolled back", {"db": [line, "Aborted"]})
    assert ("kernel=kernel8.img" in error.hint) == (line == JEMALLOC)
    assert ("iptables-nft" in error.hint) == (line == IPTABLES)
