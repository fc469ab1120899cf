"""Real daemons and fences that hang or die. At first, a is the primary, b the standby and c the witness."""

import os
import signal

import pytest
from fake_app import APP
from replication_site import Site, wait

from omega.apps.run import lease, replicas
from omega.apps.run.replicas import AUTO
from omega.replication.protocol import Timing

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")
TIMING = Timing()


@pytest.fixture
def site(short_folder, consul_server):
    with Site(short_folder, consul_server) as site:
        site.start()
        yield site


def test_a_witness_renews_the_lease_while_the_standby_hangs_but_nobody_does_without_a_fence(site):
    a, b, c = site.replicate(AUTO)

    def remaining():
        return float(a.path(lease.path(APP)).read_text()) - site.now

    c.await_decision()
    b.processes["daemon"].send_signal(signal.SIGSTOP)
    (a.home / "no-consul").touch()
    for _ in range(3):
        site.advance(TIMING.lease / 2)
        wait("a renewal", lambda: remaining() == TIMING.lease)
    assert a.is_mounted()

    (a.home / "no-consul").unlink()
    a.processes["fence"].kill()
    wait("a problem", lambda: "rpiomega-fence" in a.path(replicas.STATUS).read_text())
    site.advance(1)
    a.await_decision()
    assert remaining() == TIMING.lease - 1
