"""Checks of the state `admins`."""

import pytest

from omega.board import authorized_keys


def test_the_admins_keys_are_installed_and_revoked_keys_are_absent(host, site):
    users = site["users"]
    if not users["authorized_keys"]:
        pytest.skip("the site file lists no keys")
    text = host.run(f"cat ~{users['admin']}/.ssh/authorized_keys").stdout
    plan = authorized_keys.plan(text, users["authorized_keys"], users["revoked_keys"])
    assert not plan.removed, f"the revoked key {authorized_keys.label(plan.removed[0])} can still log in"
    assert not plan.added, f"the key {authorized_keys.label(plan.added[0])} is missing"
