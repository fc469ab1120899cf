"""A master that was re-created with an old copy of its secrets does not start a second Consul cluster."""

import shutil

import pytest
from consul_server import wait_voters
from consul_site import ConsulSite
from dockerds import missing

from omega.secrets import store as secrets_store

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing())]
ROLES = {"pi1": ["master", "manager"], "pi2": ["manager"], "pi3": ["manager"]}


def new_card(site):
    """Delete the master's agent, its data and the secrets."""
    site["pi1"].stop(kill=True)
    site["pi1"].wipe()
    shutil.rmtree(site["pi1"].config)
    (site.root / "marker").unlink()
    kept, site.store = site.store, secrets_store.Store(site.root / "made-again")
    return kept


@pytest.fixture
def site():
    """Three servers of one cluster."""
    with ConsulSite(ROLES) as site:
        yield site


def test_a_reinstalled_master_joins_with_its_secrets(site, states):
    site.apply()
    wait_voters(site["pi1"].management(), tuple(ROLES), 60)
    site["pi1"].management().put("rpiomega/kept", {"by": "the cluster"})

    site.store = new_card(site)  # without the marker: a copy from before it was written
    assert "bootstrap.json" not in site["pi1"].configure(states)["changes"]["files"]
    site["pi1"].start()
    wait_voters(site["pi2"].client(site.management()), tuple(ROLES), 60)
    assert site["pi1"].management().get("rpiomega/kept").json() == {"by": "the cluster"}
