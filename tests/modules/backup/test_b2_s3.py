"""What the keys and the bucket of `backup init` permit, tested with boto3 on the fake B2's S3 API."""

import backup_master
import pytest
from backup_master import client, init, refusal

from rpiomega_lab.b2 import server

pytestmark = pytest.mark.long

BUCKET = "omega-backup"
DAY = 86400


@pytest.fixture(scope="module")
def service():
    with server.running() as found:
        yield found


@pytest.fixture(scope="module")
def board(service, tmp_path_factory):
    board = backup_master.Board(tmp_path_factory.mktemp("master") / "root")
    init(service, board)
    return board


@pytest.fixture
def node(service, board):
    yield client(service, *board.key("nodes/pi1/key"))
    service.control("clear")
    service.control("clock", offset=0)


def test_a_node_cannot_delete_a_version(service, node):
    """A3: a version hidden by a node stays readable."""
    made = node.put_object(Bucket=BUCKET, Key="hosts/pi1/a", Body=b"one")
    denied = refusal(node.delete_object, Bucket=BUCKET, Key="hosts/pi1/a", VersionId=made["VersionId"])
    assert denied == (403, "AccessDenied")
    node.delete_object(Bucket=BUCKET, Key="hosts/pi1/a")
    assert refusal(node.get_object, Bucket=BUCKET, Key="hosts/pi1/a") == (404, "NoSuchKey")
    old = node.get_object(Bucket=BUCKET, Key="hosts/pi1/a", VersionId=made["VersionId"])
    assert old["Body"].read() == b"one"


def test_a_node_cannot_access_another_nodes_prefix(service, node, board):
    """A3: read, list, write and hide below another node's prefix."""
    other = client(service, *board.key("nodes/pi2/key"))
    other.put_object(Bucket=BUCKET, Key="hosts/pi2/secret", Body=b"x")
    there = {"Bucket": BUCKET, "Key": "hosts/pi2/secret"}
    assert refusal(node.get_object, **there) == (403, "AccessDenied")
    assert refusal(node.put_object, **there, Body=b"y") == (403, "AccessDenied")
    assert refusal(node.delete_object, **there) == (403, "AccessDenied")
    for prefix in ("hosts/pi2/", "hosts/", "hosts/pi", ""):
        assert refusal(node.list_objects_v2, Bucket=BUCKET, Prefix=prefix) == (403, "AccessDenied")
        assert refusal(node.list_object_versions, Bucket=BUCKET, Prefix=prefix) == (403, "AccessDenied")
    assert refusal(client(service, service.key_id, service.key).list_buckets) == (403, "InvalidAccessKeyId")


def test_lifecycle_rules_delete_expired_hidden_versions(service, node):
    node.put_object(Bucket=BUCKET, Key="hosts/pi1/old", Body=b"x" * 5000)
    node.put_object(Bucket=BUCKET, Key="hosts/pi1/old", Body=b"y")
    node.delete_object(Bucket=BUCKET, Key="hosts/pi1/old")
    now = service.simulator.clock.now()
    before = service.control("counters")["stored"][BUCKET]
    assert service.control("lifecycle", now=now + 29 * DAY) == []
    gone = service.control("lifecycle", now=now + 31 * DAY)
    assert gone.count("hosts/pi1/old") == 2
    after = service.control("counters")["stored"][BUCKET]
    assert before["bytes"] - after["bytes"] >= 5001
    assert after["hidden_bytes"] == 0


def test_object_lock_protects_uploads_from_every_key(service, tmp_path):
    """A5: with `immutable`, a key that may delete and write keys still cannot delete."""
    board = backup_master.Board(tmp_path / "root")
    init(service, board, bucket="omega-locked", immutable=10, cluster="locked")
    simulator = service.simulator
    token = simulator.authorize_account("", service.key_id, service.key)["authorizationToken"]
    may = ["listBuckets", "listFiles", "readFiles", "writeFiles", "deleteFiles", "writeKeys", "bypassGovernance"]
    strong = simulator.create_key(simulator.API_URL, token, service.key_id, may, "strong", None, None, None)
    admin = client(service, strong["applicationKeyId"], strong["applicationKey"])
    made = admin.put_object(Bucket="omega-locked", Key="hosts/pi1/a", Body=b"kept")
    version = {"Bucket": "omega-locked", "Key": "hosts/pi1/a", "VersionId": made["VersionId"]}
    assert refusal(admin.delete_object, **version, BypassGovernanceRetention=True) == (403, "AccessDenied")
    admin.delete_object(Bucket="omega-locked", Key="hosts/pi1/a")  # a marker is allowed
    assert admin.get_object(**version)["Body"].read() == b"kept"
    service.control("clock", offset=9 * DAY)
    assert refusal(admin.delete_object, **version) == (403, "AccessDenied")
    service.control("clock", offset=11 * DAY)
    assert refusal(admin.delete_object, **version) is None
    service.control("clock", offset=0)
