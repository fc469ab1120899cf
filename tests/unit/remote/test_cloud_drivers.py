"""The drivers, with the real SDKs, against the STAND-INS for EC2 (moto) and Compute Engine. No machine is booted."""

import base64
import itertools
import os
import subprocess
import sys
import time
import traceback
from dataclasses import dataclass, field

import pytest
from urllib3.connectionpool import HTTPConnectionPool

from omega.board.network import wireguard
from rpiomega.remote.cloud import common, driver
from rpiomega.remote.cloud.driver import CloudError, Instance, InstanceSpec
from rpiomega.site.remote import Cloud

SECRET = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU"
SCRIPT = f"#!/bin/sh\ncat >key <<END\n-----BEGIN OPENSSH PRIVATE KEY-----\n{SECRET}\nEND\n"
SETTINGS = {
    "aws": {"key": "region", "here": "eu-central-1", "other": "us-east-1", "arm64": "t4g.small", "amd64": "t3.small"},
    "gcp": {
        "key": "zone",
        "here": "europe-west3-a",
        "other": "us-central1-a",
        "arm64": "c4a-standard-1",
        "amd64": "e2-small",
    },
}
CREATE = {"aws": "RunInstances", "gcp": "instances.insert"}
both = pytest.mark.parametrize("account", driver.PROVIDERS, indirect=True)
aws = pytest.mark.parametrize("account", ["aws"], indirect=True)
gcp = pytest.mark.parametrize("account", ["gcp"], indirect=True)
serials = itertools.count()


@dataclass
class NullBackend:
    """Records the machines that a stand-in asks for: `machines` has (script, open ports) by ID."""

    network: str = "10.156.0.0/20"
    machines: dict = field(default_factory=dict)
    off: set = field(default_factory=set)

    def boot(self, provider, instance_id, script, open_ports):
        self.machines[instance_id] = (script, open_ports)
        return "203.0.113.7"

    def is_off(self, instance_id):
        return instance_id in self.off

    def destroy(self, instance_id):
        del self.machines[instance_id]


class Account:
    """A stand-in, and a driver for the cluster `home`."""

    def __init__(self, provider, folder):
        # Imported here, so that only the worker that runs these tests pays for it.
        from rpiomega_lab.cloud import ec2, gce

        self.provider, self.settings, self.backend = provider, SETTINGS[provider], NullBackend()
        self.here, self.other = self.settings["here"], self.settings["other"]
        self.api = {"aws": ec2, "gcp": gce}[provider].serve(self.backend)
        self.environment = self.api.environment(folder)
        self.driver = None

    def connect(self, cluster="home"):
        return driver.load(self.provider, cluster, lambda seconds: None)

    def cloud(self, location="", **changes):
        values = {"type": self.settings["arm64"], "lifetime": "8h", self.settings["key"]: location or self.here}
        return Cloud(provider=self.provider, **values | changes)

    def spec(self, node="cloud-1", **changes):
        """Return a spec with a new script, host key and expiry, as each `cloud up` generates them."""
        cloud, serial = self.cloud(**changes), next(serials)
        expires = int(time.time()) + cloud.lifetime_seconds if cloud.lifetime_seconds else 0
        return InstanceSpec(node, cloud, expires, 2222, f"{SCRIPT}# {serial}\n", f"ssh-ed25519 AAAA+/{serial}=")

    def up(self):
        """Call the driver as `cloud up` does."""
        for entry in self.driver.list(self.here):
            if entry.state == "ended":
                self.driver.delete(entry)
        self.driver.create(self.spec())

    def request(self):
        """Return the parameters of the last request for an instance."""
        return [call.parameters for call in self.api.calls if call.action == CREATE[self.provider]][-1]

    def rules(self):
        if self.provider == "gcp":
            return list(self.api.firewalls)
        return [group.id for group in self.api.region(self.here).describe_security_groups() if group.name != "default"]

    def image(self):
        """Return the owner and name of the image in the last request for an instance."""
        if self.provider == "gcp":
            parts = self.request()["disks"][0]["initializeParams"]["sourceImage"].split("/")
            return parts[-4], parts[-1]
        image = self.api.region(self.here).amis[self.request()["ImageId"]]
        return image.owner_id, image.name

    def clear(self, client=None):
        client = client or self.driver
        for entry in client.list():
            client.delete(entry)
        if self.provider == "aws" and not self.backend.machines:
            self.api.region(self.here).reservations.clear()  # moto is slow to list the terminated instances


@pytest.fixture(scope="module")
def accounts(tmp_path_factory):
    started = {provider: Account(provider, tmp_path_factory.mktemp(provider)) for provider in driver.PROVIDERS}
    yield started
    for each in started.values():
        each.api.close()


@pytest.fixture
def account(request, accounts, monkeypatch):
    """Return a provider's Account, without instances. The tests share it, because an SDK's client is slow to create."""
    account = accounts[request.param]
    for name in ("AWS_DEFAULT_REGION", "AWS_REGION"):
        monkeypatch.delenv(name, raising=False)
    for name, value in account.environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(common, "WAIT_TIMEOUT", 20)
    monkeypatch.setattr("botocore.retries.standard.ExponentialBackoff.delay_amount", lambda *_: 0)
    account.driver = account.driver or account.connect()
    account.api.calls.clear()
    yield account
    account.api.faults.clear()
    account.api.clock_skew = account.api.lag = 0
    account.clear()
    assert (account.backend.machines, account.rules()) == ({}, [])


def failure(function, *arguments):
    """Return the kind of the CloudError that a call raises. It must be one line with a hint, without the script."""
    with pytest.raises(CloudError) as raised:
        function(*arguments)
    assert raised.value.hint and "\n" not in str(raised.value)
    assert SECRET not in "".join(traceback.format_exception(raised.value))
    return raised.value.kind


@both
def test_an_instance_is_created_listed_and_deleted(account):
    spec = account.spec()
    account.driver.create(spec)

    (instance,) = account.driver.list(account.here)
    assert instance == Instance(
        account.provider,
        account.here,
        "cloud-1",
        "running",
        id=instance.id,
        type=spec.cloud.type,
        address="203.0.113.7",
        created=pytest.approx(time.time(), abs=600),
        expires=spec.expires,
        host_key=spec.host_key,
    )
    assert list(account.backend.machines.values()) == [(spec.script, ["2222/tcp", f"{wireguard.PORT}/udp"])]

    account.driver.delete(instance)
    account.driver.delete(instance)
    assert (account.driver.list(), account.backend.machines, account.rules()) == ([], {}, [])


@pytest.mark.parametrize(
    ("account", "architecture", "image"),
    [
        ("aws", "arm64", ("136693071363", "debian-13-arm64-20261017-2634")),
        ("aws", "amd64", ("136693071363", "debian-13-amd64-20261017-2634")),
        ("gcp", "arm64", ("debian-cloud", "debian-13-trixie-arm64-v20261014")),
        ("gcp", "amd64", ("debian-cloud", "debian-13-trixie-v20261014")),
    ],
    indirect=["account"],
)
def test_the_image_is_debians_newest_release_for_the_architecture(account, architecture, image):
    spec = account.spec(type=account.settings[architecture])
    assert account.driver.preflight(spec.cloud) == driver.Offer(architecture, [account.backend.network])
    assert account.rules() == []
    account.driver.create(spec)
    assert account.image() == image


@aws
def test_an_ec2_instance_protects_its_user_data_and_terminates_with_its_disk(account):
    spec = account.spec(spot=True, disk_gb=30)
    account.driver.create(spec)
    request = account.request()
    expected = {
        "MetadataOptions.HttpTokens": "required",
        "MetadataOptions.HttpPutResponseHopLimit": "1",
        "InstanceInitiatedShutdownBehavior": "terminate",
        "BlockDeviceMapping.1.DeviceName": "/dev/xvda",
        "BlockDeviceMapping.1.Ebs.DeleteOnTermination": "true",
        "BlockDeviceMapping.1.Ebs.Encrypted": "true",
        "BlockDeviceMapping.1.Ebs.VolumeSize": "30",
        "InstanceMarketOptions.SpotOptions.SpotInstanceType": "one-time",
        "InstanceMarketOptions.SpotOptions.InstanceInterruptionBehavior": "terminate",
        "UserData": base64.b64encode(spec.script.encode()).decode(),
    }
    assert {key: request.get(key) for key in expected} == expected
    assert not [key for key in request if key.startswith(("IamInstanceProfile", "KeyName"))]
    account.clear()
    assert not account.api.region(account.here).volumes


@gcp
@pytest.mark.parametrize(
    ("lifetime", "spot", "seconds", "action"),
    [("8h", False, 8 * 3600, "DELETE"), ("forever", True, 0, "DELETE"), ("forever", False, 0, None)],
)
def test_a_gce_instance_has_no_identity_and_is_deleted_with_its_disk(account, lifetime, spot, seconds, action):
    account.driver.create(account.spec(lifetime=lifetime, spot=spot))
    request = account.request()
    scheduling = request["scheduling"]
    assert int(scheduling.get("maxRunDuration", {}).get("seconds", 0)) == pytest.approx(seconds, rel=0.02)
    assert (scheduling.get("instanceTerminationAction"), scheduling["provisioningModel"] == "SPOT") == (action, spot)
    metadata = {item["key"]: item["value"] for item in request["metadata"]["items"]}
    assert (metadata["block-project-ssh-keys"], metadata["enable-oslogin"]) == ("TRUE", "FALSE")
    assert request["disks"][0]["autoDelete"] and not request.get("serviceAccounts")


@both
def test_an_instance_that_has_ended_leaves_a_listed_rule_and_is_replaced(account):
    account.driver.create(account.spec(spot=True))
    account.backend.off.update(account.backend.machines)
    account.api.lag = 2
    assert account.driver.list() == [Instance(account.provider, account.here, "cloud-1", "ended")]
    assert account.driver.list(account.other) == []

    account.up()
    assert [instance.state for instance in account.driver.list()] == ["running"]
    assert (len(account.backend.machines), len(account.rules())) == (1, 1)


@gcp
def test_a_gce_instance_is_deleted_when_it_expires_and_stopped_when_it_powers_off(account):
    account.driver.create(account.spec("expired"))
    account.api.deadlines = dict.fromkeys(account.api.deadlines, 0)
    account.driver.create(account.spec("off"))
    account.backend.off.update(account.backend.machines)
    assert {each.node: each.state for each in account.driver.list()} == {"expired": "ended", "off": "stopped"}


@pytest.mark.long
@pytest.mark.parametrize(("account", "lag"), [("aws", 0), ("aws", 1), ("gcp", 0)], indirect=["account"])
def test_create_that_is_killed_after_any_request_and_repeated_gives_one_instance(account, lag, monkeypatch):
    send = HTTPConnectionPool.urlopen
    account.api.lag = lag
    for limit in itertools.count(1):

        def send_and_die(*arguments, limit=limit, **options):
            response = send(*arguments, **options)
            if len(account.api.calls) >= limit:
                raise KeyboardInterrupt
            return response

        account.api.calls.clear()
        with monkeypatch.context() as patch:
            patch.setattr(HTTPConnectionPool, "urlopen", send_and_die)
            try:
                account.driver.create(account.spec())
                break
            except KeyboardInterrupt:
                first = set(account.backend.machines)
        account.up()
        assert (len(account.backend.machines), len(account.rules())) == (1, 1), limit
        assert first <= set(account.backend.machines)
        account.clear()
    assert limit > 6


@aws
def test_the_client_token_prevents_a_second_instance_while_the_first_is_not_listed(account):
    account.driver.create(account.spec())
    account.api.lag = 4
    account.driver.create(account.spec())
    tokens = [call.parameters["ClientToken"] for call in account.api.calls if call.action == "RunInstances"]
    assert (len(tokens), len(set(tokens)), len(account.backend.machines)) == (2, 1, 1)


@both
def test_deleting_a_stale_ended_entry_keeps_the_instance_and_its_rule(account):
    account.driver.create(account.spec())
    account.api.lag = 3
    account.driver.delete(Instance(account.provider, account.here, "cloud-1", "ended"))
    assert (len(account.backend.machines), len(account.rules())) == (1, 1)


@both
def test_list_covers_all_locations_and_only_this_cluster(account):
    neighbour = account.connect("home-a")  # home-a + b and home + a-b must not collide
    neighbour.create(account.spec("b"))
    long = "1" + "x" * 62
    for node, location in (("a-b", account.here), ("a-b", account.other), (long, account.here)):
        account.driver.create(account.spec(node, location=location))

    listed = {(instance.node, instance.location) for instance in account.driver.list()}
    assert listed == {("a-b", account.here), ("a-b", account.other), (long, account.here)}
    account.clear()
    assert ([each.state for each in neighbour.list()], len(account.rules())) == (["running"], 1)
    account.clear(neighbour)


@aws
def test_a_denied_region_hides_no_other_region_and_is_an_error_if_requested(account):
    account.driver.create(account.spec())
    account.api.fail("DescribeInstances", "UnauthorizedOperation", status=403, location=account.other)
    assert [instance.node for instance in account.driver.list()] == ["cloud-1"]
    assert failure(account.driver.list, account.other) == "denied"
    account.api.fail("DescribeInstances", "UnauthorizedOperation", status=403)
    assert failure(account.driver.list) == "denied"
    account.api.faults.clear()
    account.api.fail("DescribeInstances", "Unavailable", status=503, location=account.other)
    assert failure(account.driver.list) == "api"


@pytest.mark.parametrize(
    ("account", "code", "status", "kind"),
    [
        ("aws", "VcpuLimitExceeded", 400, "quota"),
        ("aws", "InsufficientInstanceCapacity", 500, "capacity"),
        ("aws", "UnauthorizedOperation", 403, "denied"),
        ("aws", "InvalidParameterValue", 400, "api"),
        ("gcp", "QUOTA_EXCEEDED", 403, "quota"),
        ("gcp", "ZONE_RESOURCE_POOL_EXHAUSTED", 503, "capacity"),
        ("gcp", "forbidden", 403, "denied"),
        ("gcp", "invalid", 400, "api"),
    ],
    indirect=["account"],
)
def test_a_refused_instance_leaves_nothing_behind(account, code, status, kind):
    account.api.fail(CREATE[account.provider], code, f"Refused\nthe value {SCRIPT!r}", status)
    assert failure(account.driver.create, account.spec()) == kind
    assert (account.backend.machines, account.rules()) == ({}, [])


@aws
def test_an_ec2_instance_that_is_terminated_at_launch_is_an_error(account, monkeypatch):
    monkeypatch.setattr(account.backend, "is_off", lambda instance_id: True)
    assert failure(account.driver.create, account.spec()) == "api"
    assert account.rules() == []


@pytest.mark.parametrize(
    ("account", "changes", "kind"),
    [
        ("aws", {"location": "af-south-1"}, "location"),
        ("aws", {"type": "t4g.nosuch"}, "type"),
        ("aws", {"type": "t4g.nano"}, "type"),
        ("gcp", {"location": "europe-west99-a"}, "location"),
        ("gcp", {"type": "e2-nosuch"}, "type"),
        ("gcp", {"type": "f1-micro"}, "type"),
    ],
    indirect=["account"],
)
def test_preflight_refuses_bad_settings(account, changes, kind):
    assert failure(account.driver.preflight, account.cloud(**changes)) == kind


@both
def test_preflight_requires_the_default_network(account, monkeypatch):
    if account.provider == "aws":
        monkeypatch.setattr(account.api.region(account.here).default_vpc, "is_default", False)
    else:
        message = "The resource 'projects/p/regions/europe-west3/subnetworks/default' was not found"
        account.api.fail("subnetworks.get", "notFound", message, 404)
    assert failure(account.driver.preflight, account.cloud()) == "network"


@both
def test_rejected_credentials_are_told_from_a_wrong_clock(account):
    account.api.fail("*", {"aws": "AuthFailure", "gcp": "authError"}[account.provider], status=401)
    assert failure(account.driver.list, account.here) == "credentials"
    account.api.clock_skew = 3600
    assert failure(account.driver.list, account.here) == "clock"


@both
def test_an_unreachable_api_is_an_error(account, monkeypatch):
    for name, value in account.environment.items():
        monkeypatch.setenv(name, value.replace(account.api.url, "http://127.0.0.1:1"))
    offline = account.connect()
    assert failure(offline.list, account.here) == "unreachable"
    if account.provider == "aws":  # the endpoint of a misspelt region does not resolve
        assert failure(offline.list, "eu-centrall-1") == "location"


@aws
def test_a_group_that_stays_in_use_is_a_timeout(account, monkeypatch):
    account.driver.create(account.spec())
    (instance,) = account.driver.list(account.here)
    account.api.fail("DeleteSecurityGroup", "DependencyViolation")
    monkeypatch.setattr(common, "WAIT_TIMEOUT", 0)
    assert failure(account.driver.delete, instance) == "timeout"


@pytest.mark.parametrize("provider", driver.PROVIDERS)
def test_missing_credentials_and_a_missing_sdk_are_errors(provider, monkeypatch, tmp_path):
    for name in list(os.environ):
        if name.startswith(("AWS_", "GOOGLE_", "CLOUDSDK_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    assert failure(driver.load, provider, "home", time.sleep) == "no_credentials"
    monkeypatch.delitem(sys.modules, f"rpiomega.remote.cloud.{provider}")
    monkeypatch.setitem(sys.modules, {"aws": "boto3", "gcp": "google.auth"}[provider], None)
    assert failure(driver.load, provider, "home", time.sleep) == "no_sdk"


@both
def test_unreadable_credentials_do_not_pass_for_none(account, monkeypatch, tmp_path):
    (tmp_path / "broken").write_text("[")
    for name in ("AWS_CONFIG_FILE", "GOOGLE_APPLICATION_CREDENTIALS"):
        monkeypatch.setenv(name, str(tmp_path / "broken"))
    assert failure(account.connect) == "credentials"


@both
def test_the_stand_ins_variables_keep_all_requests_on_this_machine(account, monkeypatch):
    hosts, send = set(), HTTPConnectionPool.urlopen

    def record(pool, *arguments, **options):
        hosts.add(pool.host)
        return send(pool, *arguments, **options)

    monkeypatch.setattr(HTTPConnectionPool, "urlopen", record)
    account.connect().preflight(account.cloud())
    assert hosts == {"127.0.0.1"}


def test_no_command_imports_an_sdk():
    program = "import sys; from rpiomega.commands import cli; import rpiomega.remote.cloud.driver; "
    program += "[cli.main.get_command(None, name) for name in cli.main.list_commands(None)]; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "rpiomega.commands.status" in modules
    assert not {"boto3", "botocore", "google.auth", "google.cloud.compute_v1", "moto"}.intersection(modules)


@pytest.mark.parametrize(
    ("account", "code", "status", "message", "kind"),
    [
        ("aws", "InvalidParameterCombination", 400, "The instance type is not eligible for Free Tier.", "free_plan"),
        ("aws", "InvalidParameterCombination", 400, "Another conflict", "api"),
        ("aws", "PendingVerification", 400, "Your request is being validated", "verification"),
        ("aws", "Blocked", 400, "This account is currently blocked", "account"),
        ("aws", "UnauthorizedOperation", 403, "with an explicit deny in a service control policy", "policy"),
        ("gcp", "conditionNotMet", 412, "Constraint constraints/compute.vmExternalIpAccess violated", "policy"),
        ("gcp", "CONDITION_NOT_MET", 412, "'locations/x' violates constraints/gcp.resourceLocations", "policy"),
    ],
    indirect=["account"],
)
def test_a_restricted_account_is_not_taken_for_a_missing_permission(account, code, status, message, kind):
    account.api.fail(CREATE[account.provider], code, message, status)
    assert failure(account.driver.create, account.spec()) == kind


@aws
@pytest.mark.parametrize(("name", "mode"), [("t3.small", "standard"), ("t4g.small", "standard"), ("m6g.large", None)])
def test_a_burstable_instance_cannot_buy_cpu_credits(account, name, mode):
    account.driver.create(account.spec(type=name))
    assert account.request().get("CreditSpecification.CpuCredits") == mode
