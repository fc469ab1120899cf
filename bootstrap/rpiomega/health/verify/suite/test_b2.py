"""Checks of the state `b2`."""

import re

import pytest

# Compared on the node, so that no part of the account gets into an output or a job cache.
SAME_KEY = (
    "import sqlite3, sys; rows = sqlite3.connect(sys.argv[1]).execute('SELECT account_id_or_app_key_id FROM account');"
    "print('same' if 'B2_APPLICATION_KEY_ID=%s' % rows.fetchone() in open(sys.argv[2]).read().split() else 'other')"
)


@pytest.fixture
def enabled(site):
    """Skip the check if the site has no B2 command."""
    if not site["b2"]["enabled"]:
        pytest.skip("the site has b2.enabled: false")


@pytest.fixture
def has_account(site, name):
    """Whether the site gives the node an account."""
    return site["b2"]["enabled"] and (name in site["b2"]["credentials"] or "*" in site["b2"]["credentials"])


@pytest.mark.usefixtures("enabled")
def test_the_admin_user_can_run_b2(host, site):
    actual = host.run("runuser --user %s -- b2 version", site["users"]["admin"])
    # Distributions package older releases with another syntax under the same name; the current syntax began with 4.
    version = re.search(r"command line tool, version (\d+)", actual.stdout)
    assert version, (
        f"`b2 version` prints {(actual.stderr.strip() or actual.stdout.strip() or 'nothing').splitlines()[-1]}"
    )
    assert int(version[1]) >= 4, f"b2 is version {version[1]}"


def test_b2_credentials_are_private_and_exist_only_if_configured(host, has_account):
    account = host.file("/etc/rpiomega/b2.env")
    assert account.exists == has_account, f"/etc/rpiomega/b2.env is {'present' if account.exists else 'missing'}"
    if has_account:
        assert account.mode == 0o600, f"/etc/rpiomega/b2.env has mode {account.mode:o}"
        assert account.user == "root", f"/etc/rpiomega/b2.env belongs to {account.user}"


def test_the_admin_users_b2_account_is_configured_and_private(host, site, has_account):
    if not has_account:
        pytest.skip("the site file gives this node no account")
    user = host.user(site["users"]["admin"])
    # The b2 command uses the first file that exists; its first run creates one without an account.
    paths = [f"{user.home}/.b2_account_info", f"{user.home}/.config/b2/account_info"]
    account = next((host.file(path) for path in paths if host.file(path).exists), None)
    assert account, f"{paths[-1]} is missing"
    assert account.mode == 0o600, f"{account.path} has mode {account.mode:o}"
    assert account.user == user.name, f"{account.path} belongs to {account.user}"
    same = host.run("python3 -I -c %s %s %s", SAME_KEY, account.path, "/etc/rpiomega/b2.env")
    assert same.stdout.strip() == "same", f"{account.path} does not have the account of /etc/rpiomega/b2.env"
