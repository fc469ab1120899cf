"""Checks of the state `apps`."""

import pytest

from omega.apps.model.naming import SUPERVISOR_IMAGE


def test_the_supervisors_image_exists_and_is_rebuilt_after_a_prune(host, site):
    if not site["swarm"]["enabled"]:
        pytest.skip("the site has no swarm")
    image = host.run("docker image inspect %s", SUPERVISOR_IMAGE)
    assert image.rc == 0, f"no app can start on this node: {image.stderr.strip()}"
    timer = host.service("rpiomega-supervisor-image.timer")
    assert timer.is_running, f"{timer.name} is not running"
    target = host.service("rpiomega-apps.target")
    assert target.is_enabled, f"{target.name}, which starts the timer after a boot, is not enabled"
