"""What a node reads from the kernel's log about the processes that were killed for lack of memory."""

import pytest

from omega.apps.model.naming import APP_LABEL, SERVICE_LABEL
from omega.apps.run import docker_api, oom_kills
from omega.apps.run.oom_kills import OomKill
from omega.system import dockerd

APP, TASK, PLAIN, GONE = (digit * 64 for digit in "abcd")
CONTAINERS = [
    {"Id": APP, "Names": ["/shop-web-1"], "Labels": {APP_LABEL: "shop", SERVICE_LABEL: "web"}},
    {"Id": TASK, "Names": ["/front_web.1.x"], "Labels": {dockerd.SERVICE_NAME: "front_web"}},
    {"Id": PLAIN, "Names": ["/pihole"], "Labels": {}},
]
NOW = 10 * 86400


def record(cgroup, constraint="NONE", age=60, priority=6):
    """`cpuset` is that of the process that has asked for memory, which need not be the victim."""
    memcg = f",global_oom,task_memcg={cgroup}" if cgroup else ""
    text = f"oom-kill:constraint=CONSTRAINT_{constraint},nodemask=(null),cpuset=docker-{TASK}.scope,mems_allowed=0"
    return f"{priority},981,{(NOW - age) * 10**6},-;{text}{memcg},task=node,pid=4711,uid=0\n"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (record(f"/system.slice/docker-{APP}.scope"), [OomKill("shop_web", "shop")]),
        (record(f"/docker/{TASK}", "MEMCG"), [OomKill("front_web", "front_web", at_limit=True)]),
        (record(f"/system.slice/docker-{PLAIN}.scope/docker/{GONE}"), [OomKill("pihole")]),
        (record("/system.slice/salt-master.service"), [OomKill("node")]),
        (record(""), [OomKill("node")]),
        (record(f"/docker/{GONE}"), []),
        (record(f"/docker/{APP}", age=2 * 86400), []),
        (record(f"/docker/{APP}", priority=14), []),
    ],
    ids=["app", "stack", "plain", "unit", "no memory cgroup", "replaced", "old", "not from the kernel"],
)
def test_a_kill_is_attributed_to_its_container(monkeypatch, line, expected):
    monkeypatch.setattr(oom_kills, "_records", lambda: ["6,980,1,-;eth0: renamed from veth1\n", line])
    monkeypatch.setattr(oom_kills.time, "monotonic", lambda: NOW)
    monkeypatch.setattr(docker_api, "containers", lambda: CONTAINERS)
    assert oom_kills.read() == expected


def test_a_node_without_the_kernels_log_reports_none(monkeypatch, tmp_path):
    monkeypatch.setattr(oom_kills, "KERNEL_LOG", str(tmp_path / "absent"))
    assert oom_kills.read() == []
