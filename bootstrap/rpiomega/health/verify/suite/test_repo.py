"""Checks of the state `repo`: the master's checkout of the formula follows its branch."""

import pytest


@pytest.fixture(autouse=True)
def _master(node):
    if "master" not in node["roles"]:
        pytest.skip("only the master has the formula")


@pytest.fixture
def checkout(host, site):
    """Run git in the master's checkout."""
    return lambda arguments: host.check_output(f"git -C {site['formula']['path']} {arguments}")


def test_the_checkout_matches_its_branch_or_tag(checkout, site):
    formula = site["formula"]
    remote = formula["remote"] or formula["local_remote"]
    rev = formula["branch"]
    # For an annotated tag, the last ref is the commit.
    refs = [f"refs/heads/{rev}", f"refs/tags/{rev}", f"refs/tags/{rev}^{{}}"]
    listing = checkout(f"ls-remote {remote} {' '.join(repr(ref) for ref in refs)}").splitlines()
    # git also lists refs whose names only end with one of these.
    commits = {ref: commit for commit, ref in (line.split() for line in listing) if ref in refs}
    assert commits, f"{remote} has no branch or tag {rev}"
    assert len(commits) == 1 or refs[0] not in commits, f"{remote} has both a branch and a tag {rev}"
    expected = commits[max(commits, key=refs.index)]
    actual = checkout("rev-parse HEAD")
    assert actual == expected, f"the checkout is at {actual[:12]}, {rev} is at {expected[:12]}"


@pytest.mark.hint("on the master: git -C /srv/rpiomega/formula status, then commit to the remote, or git stash -u")
def test_the_checkout_has_no_local_changes(checkout):
    edited = checkout("status --porcelain").splitlines()
    assert edited == [], f"edited: {', '.join(line[3:] for line in edited)}"


def test_formula_updates_are_scheduled_if_configured(host, site):
    scheduled = host.run("grep -rl rpiomega-formula /etc/salt/minion.d").rc == 0
    expected = bool(site["formula"]["every"])
    assert scheduled == expected, f"there is {'a' if scheduled else 'no'} schedule"


@pytest.mark.hint("rpiomega bootstrap {node}")
def test_the_site_file_is_not_world_readable(host):
    site_file = host.file("/srv/rpiomega/pillar/site.sls")
    assert site_file.exists, "/srv/rpiomega/pillar/site.sls is missing"
    assert site_file.mode & 0o007 == 0, f"/srv/rpiomega/pillar/site.sls has mode {site_file.mode:o}"


@pytest.mark.hint("on the master: sudo chmod -R go= /etc/rpiomega/secrets")
def test_the_secrets_folder_is_private(host):
    secrets = host.file("/etc/rpiomega/secrets")
    assert secrets.mode == 0o700, f"/etc/rpiomega/secrets has mode {secrets.mode:o}"
    opened = host.check_output("find /etc/rpiomega/secrets -type f -perm /077").split()
    assert opened == [], f"permissions too open: {', '.join(opened)}"
