"""The default schedule, which the README promises for each kind of target."""

import pytest
import test_backup_sls

render = test_backup_sls.render


@pytest.mark.parametrize("targets", [{}, {"disk": "/mnt/usb"}, {"disk": "/mnt/usb", "bucket": ""}], ids=str)
def test_by_default_backups_are_nightly_and_drills_weekly(render, targets):
    """`render` adds a bucket, unless `targets` has an empty one."""
    states = render("pi2", **targets)
    for timer, calendar in {"backup": "*-*-* 00:30:00", "backup-drill": "Sun *-*-* 03:30:00"}.items():
        unit = f"rpiomega-{timer}.timer"
        assert states[unit, "file"]["context"]["calendar"] == calendar
        assert states[unit, "systemd_unit"]["fun"] == "running"
