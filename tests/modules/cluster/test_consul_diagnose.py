"""Every wait for an agent that fails to start reports the agent's last error."""

import uuid

import consul_server
import pytest
from consul_server import wait_voters
from consul_site import ConsulSite, until
from dockerds import missing

from omega.cluster.consul import diagnose, restart

docker = pytest.importorskip("docker")
SITE = {"cluster": "omega", "nodes": {"pi1": {"address": "192.0.2.1", "roles": ["master", "manager"]}}}
NOBODY = "http://127.0.0.1:1"  # no agent answers there
PANIC = """\
2026-11-28T10:00:00.000Z [ERROR] agent: something earlier
panic: failed to apply request: []byte{0x25}

goroutine 91 [running]:
github.com/hashicorp/consul/agent/consul/fsm.(*FSM).Apply(0xc0006f2180, 0xc000d0e5f0)
"""


@pytest.fixture
def broken():
    """The name of a container whose real agent crash-loops on an invalid configuration."""
    engine = docker.DockerClient(base_url="unix:///var/run/docker.sock")
    tag = f"rpiomega/test-{uuid.uuid4().hex[:12]}:1"
    engine.api.import_image_from_data(consul_server.image(), repository=tag.partition(":")[0], tag="1")
    name = f"rpiomega-test-{uuid.uuid4().hex[:8]}"
    agent = engine.containers.run(
        tag, ["agent", "-data-dir=/data", "-hcl=no_such_key=true"], name=name, entrypoint=["consul"], detach=True,
        network_mode="none", restart_policy={"Name": "always"},
    )  # fmt: skip
    try:
        until(lambda: agent.reload() or agent.attrs["RestartCount"], "it was started again")
        yield name
    finally:
        agent.remove(force=True)
        engine.images.remove(tag, force=True)


def test_waiting_for_a_crash_looping_agent_reports_its_last_error(broken, states):
    secrets = {"management_token": "m-secret", "node_tokens": {"pi1": "n-secret"}}
    pillar = {"rpiomega": SITE, "rpiomega_secrets": secrets, "rpiomega.consul_url": NOBODY}
    with states(pillar=pillar, minion_id="pi1") as loaded:
        waits = [
            loaded["consul_agent.ready"](broken, 1),
            loaded["consul_acl.cluster_tokens"]("consul", "/nonexistent/m", "/nonexistent", 1, container=broken),
        ]
    for answer in waits:
        assert (answer["result"], answer["changes"]) == (False, {})
        assert broken in answer["comment"]
        assert "no_such_key" in answer["comment"]
        assert "\n" not in answer["comment"]


def test_a_missing_agent_container_is_reported():
    assert "rpiomega-none-such" in diagnose.last_error("rpiomega-none-such")


@pytest.mark.parametrize(
    ("log", "ended", "found"),
    [
        (PANIC, True, "panic: failed to apply request: []byte{0x25}"),
        (PANIC.partition("panic")[0], False, "2026-11-28T10:00:00.000Z [ERROR] agent: something earlier"),
        ("2026-11-28T10:00:00.000Z [INFO]  agent: all is well\n", False, ""),
        ("==> failed to parse /etc/consul/consul.json: 1 error:\n\t* invalid config key tls\n\n", True,
         "* invalid config key tls"),
        ("", True, ""),
    ],
)  # fmt: skip
def test_the_most_relevant_log_line_is_shown(log, ended, found):
    assert diagnose.most_relevant_line(log.splitlines(), ended) == found


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_a_server_that_fails_to_restart_is_reported_with_its_error():
    with ConsulSite({"pi1": ["master", "manager"], "pi2": ["manager"], "pi3": ["manager"]}) as site:
        site.apply()
        wait_voters(site["pi1"].management(), ("pi1", "pi2", "pi3"), 120)
        problem, _ = restart.with_lock(
            site["pi2"].client(),
            "pi2",
            site["pi2"].stop,
            3,
            last_error=lambda: "rpiomega-consul is restarting, exit code 2",
        )
    assert problem.startswith("pi2 ")
    assert "rpiomega-consul is restarting, exit code 2" in problem
