"""Whether apt's daily jobs have failed. They exit with 0 all the same, so salt/upgrades makes them leave a marker."""

from __future__ import annotations

from pathlib import Path

STAMPS = "/var/lib/apt/periodic"
HINT = "sudo apt update && sudo unattended-upgrade -v shows the cause; the next daily run tries again"


def failing_since(folder: str | Path) -> float:
    """Return the Unix time of the first failure that no success has followed, or 0. `folder`: the path of STAMPS."""
    return min((marker.stat().st_mtime for marker in Path(folder).glob("*.rpiomega-failed")), default=0.0)
