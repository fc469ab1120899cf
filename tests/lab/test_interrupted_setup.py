"""The next `rpiomega up` repairs a board whose power was cut while the first one installed its packages.

The cut ends all processes at once, but loses no write that the kernel had yet to flush. As a stand-in for that, the
test empties every file that dpkg has unpacked without a sync, which is the worst that a real cut can do.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest
from lab_cluster import Cluster

from omega.system import apt
from rpiomega_lab import engine, pi

pytestmark = pytest.mark.long
# Stops dpkg at the first line of its log that matches, so that the cut comes at that point.
STOP_DPKG = "tail -n 0 -s 0.01 -F /var/log/dpkg.log | {{ grep -qE '{pattern}' && pkill -STOP -x dpkg; pkill -x tail; }}"
MOMENTS = {"unpacking": "status half-installed docker-ce:", "configuring": " configure docker-ce:"}
EMPTY_NEW_FILES = f"""set -e
packages=$(cut -d= -f1 /var/lib/dpkg/{apt.JOURNAL})
for package in $packages; do cat /var/lib/dpkg/info/$package.list /var/lib/dpkg/info/$package:*.list || true; done |
    while read -r path; do
        for file in "$path" "$path.dpkg-new"; do [ -L "$file" ] || [ ! -f "$file" ] || : > "$file"; done
    done
test ! -s /opt/saltstack/salt/salt-minion
"""


@pytest.mark.parametrize("moment", MOMENTS)
def test_the_next_up_completes_an_interrupted_installation(make_lab, moment):
    cluster = Cluster(make_lab("interrupted", 1))
    board = pi.find(engine.connect(), cluster.lab, cluster.master)
    with ThreadPoolExecutor() as pool:
        first_up = pool.submit(cluster.rpiomega, "up")
        engine.run(board, STOP_DPKG.format(pattern=MOMENTS[moment]), idle_timeout=cluster.lab.timeout(600))
        assert engine.run(board, "dpkg --audit", check=False), "the installation was already complete"
        engine.run(board, EMPTY_NEW_FILES, idle_timeout=cluster.lab.timeout(600))
        pi.kill(board)
        board.start()
        assert first_up.result().returncode == 1
    pi.wait_booted(cluster.lab, cluster.master, board)
    pi.wait_login(cluster.lab, cluster.master)

    cluster.must("up")
    assert cluster.on(cluster.master, "dpkg --audit") == ""
    changed = cluster.on(cluster.master, "dpkg --verify salt-common salt-minion salt-master docker-ce git haproxy")
    assert [line for line in changed.splitlines() if not line.startswith("missing")] == []  # the image has no manuals
    cluster.must("verify")
    cluster.assert_converged()
    cluster.deploy()
