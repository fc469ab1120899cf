"""A cluster of which no board is left: what is decided from plain values."""

import contextlib

import pytest
from fake_node import FakeNode

from omega.backup.restore import RestoreOptions
from omega.core import secretbox
from omega.recovery import consul
from omega.swarm import unlocked
from rpiomega.actions.restore_cluster import files_for_new_boards, refuse_live_node
from rpiomega.actions.states import apply_states
from rpiomega.backup.archive.content import MasterArchive, parse_site
from rpiomega.errors import NodeError, Refused
from rpiomega.node.steps import services
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.node.steps.membership import Membership
from rpiomega.node.steps.services import Service

# Of NaCl's own tests (tests/secretbox.c): firstkey, nonce, m, c.
KEY = "1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389"
NONCE = "69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37"
TEXT = (
    "be075fc53c81f2d5cf141316ebeb0c7b5228c52a4c62cbd44b66849b64244ffce5ecbaaf33bd751a1ac728d45e6c61296cdc3c01233561f4"
    "1db66cce314adb310e3be8250c46f06dceea3a7fa1348057e2f6556ad6b1318a024a838f21af1fde048977eb48f59ffd4924ca1c60902e52"
    "f0a089bc76897040e082f937763848645e0705"
)
BOX = (
    "f3ffc7703f9400e52a7dfb4b3d3305d98e993b9f48681273c29650ba32fc76ce48332ea7164d96a4476fb8c531a1186ac0dfc17c98dce87b"
    "4da7f011ec48c97271d2c20f9b928fe2270d6fb863d51738b48eeee314a7cc8ab932164548e526ae90224368517acfeabd6bb3732bc0e9da"
    "99832b61ca01b6de56244a9e88d5f9b37973f622a43d14a6599b1f654cb45a74e355a5"
)
# A file of a manager with autolock, and its key; the swarm is gone.
LOCKED = """\
-----BEGIN ENCRYPTED PRIVATE KEY-----
kek-version: 0
raft-dek: CAESMKOIxPiRkOYpvmrwAbvlkjHmNaSYJ+YtGnX+90WsJ/SrILrM4PHu5YhVSMxUiCl9UxoYphqchB6DSOmgcKi1IRmfTSLVhU9gEX+N

MIHeMEkGCSqGSIb3DQEFDTA8MBsGCSqGSIb3DQEFDDAOBAio2GD1RUMm9gICCAAw
HQYJYIZIAWUDBAEqBBBuyrKPVZg+ck4L8fvsxzByBIGQvWL4P5bRy0JQR3Lhn6ot
zGdfPPfbct8O64BhY5H+VKeACNFoelD5sW6gpDNWIVaVI5YJwHgCdWdl/BbEeX8n
i7QX5XlVjlrd5pBtprf8HBuveFBhoYotfnIk+81pD1at62xTB6J1ZRb0C9biMwWA
RaAvSSnV4jhqLL5wDyiea3tHb9mS9ue4qQpnSurMrzJv
-----END ENCRYPTED PRIVATE KEY-----
"""
UNLOCK_KEY = "SWMKEY-1-i93nQVF2nxaXVcaRkKM6psFIERi/WpkoVBVf97fqDm8"


def test_a_secretbox_is_opened_by_its_key_alone():
    key, nonce, box = map(bytes.fromhex, (KEY, NONCE, BOX))
    assert secretbox.decrypt(key, nonce, box).hex() == TEXT
    assert secretbox.decrypt(key[::-1], nonce, box) is None
    assert secretbox.decrypt(key, nonce, box[:-1] + b"x") is None


def test_the_key_of_a_locked_manager_is_decrypted_by_the_unlock_key():
    plain = unlocked.decrypted(LOCKED, f"{UNLOCK_KEY}\n")
    assert plain.startswith("-----BEGIN PRIVATE KEY-----\nkek-version: 0\nraft-dek: EiA1BWjQvCYcvEmgLLd8")
    assert unlocked.decrypted(LOCKED, UNLOCK_KEY.replace("i93", "j93")) == ""
    assert unlocked.decrypted(LOCKED, "no key") == ""


def test_new_boards_get_no_keys_of_lost_minions_and_no_mark_of_a_lost_consul():
    keys = "/etc/salt/pki/master"
    paths = [f"{keys}/master.pem", f"{keys}/minions/pi1", f"{keys}/minions/pi2", f"{keys}/minions_denied/pi3"]
    paths += ["/etc/rpiomega/secrets/consul/ca.pem", "/etc/rpiomega/secrets/consul/bootstrapped"]
    files = [MasterFile(f"{keys}/minions", "folder"), *(MasterFile(path, "file") for path in paths)]
    site = parse_site("rpiomega: {cluster: home, nodes: {pi1: {address: 10.0.0.1, roles: [master, manager]}}}", "test")
    kept = files_for_new_boards(MasterArchive(site, 0, files))
    assert [item.path for item in kept] == [f"{keys}/minions", paths[0], paths[1], paths[4]]


@pytest.mark.parametrize(
    ("swarm", "restored", "refused"), [(True, {}, True), (True, {"run": "1"}, False), (False, {}, False)]
)
def test_a_board_that_lives_is_refused(swarm, restored, refused):
    with pytest.raises(Refused) if refused else contextlib.nullcontext():
        refuse_live_node(Membership(start=[], swarm=swarm), restored)


def test_a_service_is_reported_with_its_last_error():
    entry = {"ID": "1", "Spec": {"Mode": {"Global": {}}, "TaskTemplate": {}}}
    task = {"ServiceID": "1", "DesiredState": "shutdown"}
    tasks = [
        {**task, "CreatedAt": "2", "Status": {"State": "rejected", "Err": "No such image: own:1"}},
        {**task, "CreatedAt": "1", "Status": {"State": "failed", "Err": "older"}},
        {**task, "ServiceID": "2", "CreatedAt": "3", "Status": {"State": "failed", "Err": "of another"}},
    ]
    # Global: while its tasks wait to be started again the engine wants none.
    found = services.service({**entry, "ServiceStatus": {}}, tasks, [])
    assert found == Service(running=0, desired=1, error="No such image: own:1", is_global=True)


@pytest.mark.parametrize(
    "returned", [{"a": {"__id__": "a", "result": False, "comment": "no space"}}, ["Rendering SLS failed"], {}, None]
)
def test_states_that_failed_or_did_not_run_are_an_error(returned):
    apply_states(FakeNode({"state.apply": {"a": {"result": True}}}), ["docker"])
    with pytest.raises(NodeError) as caught:
        apply_states(FakeNode({"state.apply": returned}), ["docker"])
    assert "salt-call state.apply docker" in caught.value.hint


class Consul:
    """Consul after a restore that was cut off: the catalog has the lost agents, so that the new one is not admitted."""

    def __init__(self, catalog):
        self.catalog = catalog

    def wait_ready(self):
        """It has a leader."""

    def request(self, method, path, *_params, data=None, **_how):
        if method == "put":
            del self.catalog[data["Node"]]
            self.catalog.setdefault("pi1", "new")
        known = [{"Node": name} for name in self.catalog]
        healthy = [{"Node": name, "CheckID": "serfHealth", "ServiceID": ""} for name in self.catalog]
        answers = {"/v1/kv/": ["rpiomega/swarm/record"], "/v1/agent/self": {"Config": {"NodeID": "new"}}}
        answers |= {"/v1/catalog/nodes": known, "/v1/health/state/passing": healthy}
        answers |= {f"/v1/catalog/node/{name}": {"Node": {"ID": its}} for name, its in self.catalog.items()}
        return 200, answers.get(path)


@pytest.mark.parametrize("catalog", [{"pi1": "old", "pi2": "old"}, {"pi1": "old"}, {"pi1": "new", "pi2": "new"}])
def test_a_restore_of_consul_that_was_cut_off_is_completed(catalog):
    """Its data was there, so the next run left it, and no agent could ever register."""
    client, lost = Consul(dict(catalog)), "old" in catalog.values()
    done = consul.restore(None, client, "pi1", RestoreOptions(), None)
    assert client.catalog == ({"pi1": "new"} if lost else catalog)
    assert len(done["actions"]) == 1 + len(catalog) * lost
