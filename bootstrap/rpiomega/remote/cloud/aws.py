"""The driver for Amazon EC2. It has been tested against a stand-in only, never against a real account.

Each instance has its own security group in the default VPC. EC2 is eventually consistent, so a new instance may be
missing from a listing. Two rules prevent a second instance: the group's name is unique in the VPC, and the group's ID
is the client token of RunInstances. EC2 refuses to delete a group that an instance uses.

Sources: Amazon EC2 Developer Guide, "Eventual consistency", "Ensuring idempotency" and "Error codes";
https://wiki.debian.org/Cloud/AmazonEC2Image.
"""

from __future__ import annotations

import contextlib
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal

import boto3
from botocore import exceptions
from botocore.config import Config
from botocore.parsers import ResponseParserError

from omega.board.network import wireguard
from rpiomega.remote.cloud import common
from rpiomega.remote.cloud.driver import CloudError, Driver, Instance, InstanceSpec, Offer
from rpiomega.site.remote import Cloud

DEBIAN_ACCOUNT = "136693071363"
ARCHITECTURES = {"arm64": "arm64", "x86_64": "amd64"}
CONFIG = Config(connect_timeout=4, read_timeout=30, retries={"mode": "standard", "total_max_attempts": 2})
# Without `shutting-down` and `terminated`: such an instance is no longer billed, and cannot return.
STATES: dict[str, Literal["starting", "running", "stopped"]] = {
    "pending": "starting",
    "running": "running",
    "stopping": "stopped",
    "stopped": "stopped",
}
GROUP_NOT_FOUND = ("InvalidGroup.NotFound", "InvalidSecurityGroupID.NotFound")
# botocore raises RuntimeError if refreshed credentials are still expired.
REFRESH_ERRORS = (
    exceptions.SSOError,
    exceptions.TokenRetrievalError,
    exceptions.CredentialRetrievalError,
    RuntimeError,
)
ERROR_CODES = {
    "credentials": ("AuthFailure", "RequestExpired", "ExpiredToken", "InvalidClientTokenId", "SignatureDoesNotMatch"),
    "denied": (
        "UnauthorizedOperation",
        "AccessDenied",
        "AuthFailure.ServiceLinkedRoleCreationNotPermitted",
    ),
    "account": ("Blocked", "OptInRequired"),
    "verification": ("PendingVerification",),
    "type": ("InvalidInstanceType", "Unsupported"),
    "network": ("VPCIdNotSpecified", "MissingInput"),
    "quota": ("VcpuLimitExceeded", "InstanceLimitExceeded", "MaxSpotInstanceCountExceeded", "VolumeLimitExceeded"),
    "capacity": ("InsufficientInstanceCapacity", "UnfulfillableCapacity", "SpotMaxPriceTooLow"),
}
# These refusals share their codes with others: InvalidParameterCombination and UnauthorizedOperation.
ERROR_MESSAGES = {"free_plan": "not eligible for Free Tier", "policy": "service control policy"}
# The kinds with which one region can refuse an account that other regions serve.
REGION_REFUSALS = ("denied", "policy", "account", "verification")
HINTS = common.HINTS | {
    "no_credentials": "run `aws configure`, or set AWS_PROFILE",
    "credentials": "renew the credentials with `aws configure` or `aws sso login`",
    "denied": "grant the permissions that `rpiomega help cloud` lists",
    "policy": "your AWS organisation forbids this: ask its administrator, or try another `region` or `type`",
    "account": "complete the sign-up and the payment method in the AWS console, or contact AWS Support",
    "verification": "AWS is verifying your account for this region: wait for its email, up to 4 hours, and retry",
    "free_plan": "your account has AWS's free plan: upgrade it, or choose a `type` that `aws ec2 "
    "describe-instance-types --filters Name=free-tier-eligible,Values=true` lists, such as t4g.small",
    "location": "correct `region` in the site file, or enable the region for the account",
    "type": "choose a `type` that `aws ec2 describe-instance-type-offerings` lists for the region",
    "network": "run `aws ec2 create-default-vpc` for the region",
    "quota": "request an increase in the Service Quotas console, or choose a smaller `type`",
}


def connect(cluster: str, sleep: Callable[[float], object]) -> Driver:
    """Return the driver, with the credentials that the AWS CLI would use.

    :raises CloudError: ``no_credentials``; ``credentials`` if they cannot be read
    """
    try:
        session = boto3.Session()
        credentials = session.get_credentials()
    except (exceptions.BotoCoreError, exceptions.ClientError) as error:
        raise _error("credentials", str(error)) from None
    if not credentials:
        raise _error("no_credentials", "no credentials found")
    return Ec2Driver(session, cluster, sleep)


class Ec2Driver:
    """A cluster's instances in one AWS account. `Driver` documents the methods."""

    def __init__(self, session: Any, cluster: str, sleep: Callable[[float], object]) -> None:
        self._session = session
        self._cluster = cluster
        self._sleep = sleep
        self._clients: dict[str, Any] = {}
        self._lock = threading.Lock()  # clients are thread-safe, but sessions are not

    def preflight(self, cloud: Cloud) -> Offer:
        with self._translate_errors(cloud.region):
            vpc = self._default_vpc(cloud.region)
            return Offer(ARCHITECTURES[self._image(cloud)["Architecture"]], [vpc["CidrBlock"]])

    def create(self, spec: InstanceSpec) -> None:
        region = spec.cloud.region
        with self._translate_errors(region):
            if self._is_alive(region, spec.node):
                return
            image = self._image(spec.cloud)
            vpc = self._default_vpc(region)
            group = common.wait(lambda: self._ensure_group(spec, vpc["VpcId"]), "the security group", self._sleep)
        try:
            with self._translate_errors(region):
                common.wait(lambda: self._launch(spec, image, group), "the security group", self._sleep, _group_missing)
                common.wait(lambda: self._has_started(spec, group), "the instance to start", self._sleep)
        except CloudError as error:
            if error.kind not in ("unreachable", "timeout"):  # else the request may still succeed
                with contextlib.suppress(CloudError):  # `list` shows a group that remains
                    self.delete(Instance("aws", region, spec.node, "ended"))
            raise

    def delete(self, instance: Instance) -> None:
        region = instance.location

        def delete_group() -> bool:
            try:
                for group in self._groups(region, instance.node):
                    with _ignore(*GROUP_NOT_FOUND):
                        self._call(region, "delete_security_group", GroupId=group["GroupId"])
            except exceptions.ClientError as error:
                if _code(error) != "DependencyViolation":
                    raise
                # Either an instance is still shutting down, or a new instance was not yet listed and keeps its group.
                return self._is_alive(region, instance.node, except_id=instance.id)
            return True

        with self._translate_errors(region):
            if instance.id:
                with _ignore("InvalidInstanceID.NotFound"):
                    self._call(region, "terminate_instances", InstanceIds=[instance.id])
            common.wait(delete_group, f"the instance of {instance.node} to terminate", self._sleep)

    def _list_region(self, region: str) -> list[Instance]:
        with self._translate_errors(region):
            groups = self._groups(region)
            instances = [_instance(region, data) for data in self._instances(region) if data["State"]["Name"] in STATES]
        ended = {_tags(group)[common.NODE_TAG] for group in groups} - {instance.node for instance in instances}
        return instances + [Instance("aws", region, node, "ended") for node in sorted(ended)]

    def _default_vpc(self, region: str) -> dict[str, Any]:
        vpcs = self._call(region, "describe_vpcs", Filters=_filters({"is-default": "true"}))["Vpcs"]
        if not vpcs:
            raise _error("network", f"{region} has no default VPC")
        return vpcs[0]

    def _image(self, cloud: Cloud) -> dict[str, Any]:
        """Check the instance type, and return Debian's newest image for its architecture."""
        (details,) = self._call(cloud.region, "describe_instance_types", InstanceTypes=[cloud.type])["InstanceTypes"]
        common.check_memory(cloud.type, details["MemoryInfo"]["SizeInMiB"])
        supported = [name for name in details["ProcessorInfo"]["SupportedArchitectures"] if name in ARCHITECTURES]
        if not supported:
            raise _error("type", f"{cloud.type} cannot run Debian")
        # The year follows the architecture in a release; other images have `daily` or `backports` in their names.
        name = f"debian-{common.DEBIAN_RELEASE}-{ARCHITECTURES[supported[0]]}-2*"
        filters = _filters({"name": name, "architecture": supported[0], "state": "available"})
        images = self._call(cloud.region, "describe_images", Owners=[DEBIAN_ACCOUNT], Filters=filters)["Images"]
        if not images:
            raise _error("image", f"{cloud.region} has no image {name}")
        return max(images, key=lambda image: image["CreationDate"])

    def _ensure_group(self, spec: InstanceSpec, vpc: str) -> str:
        """Create the node's security group unless it exists, and return its ID; "" if it is not yet listed."""
        with _ignore("InvalidGroup.Duplicate"):
            tags = {common.CLUSTER_TAG: self._cluster, common.NODE_TAG: spec.node}
            return self._call(
                spec.cloud.region,
                "create_security_group",
                GroupName=f"rpiomega.{self._cluster}.{spec.node}",
                Description="SSH and WireGuard for a node of an rpiomega cluster",
                VpcId=vpc,
                TagSpecifications=[_tag_specification("security-group", tags)],
            )["GroupId"]
        return next((group["GroupId"] for group in self._groups(spec.cloud.region, spec.node)), "")

    def _launch(self, spec: InstanceSpec, image: dict[str, Any], group: str) -> bool:
        """Open the group's ports, and request the instance. Return True, for `common.wait`."""
        cloud = spec.cloud
        rules = [
            {"IpProtocol": protocol, "FromPort": port, "ToPort": port, "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}
            for protocol, port in (("tcp", spec.ssh_port), ("udp", wireguard.PORT))
        ]
        with _ignore("InvalidPermission.Duplicate"):
            self._call(cloud.region, "authorize_security_group_ingress", GroupId=group, IpPermissions=rules)
        tags = common.tags(self._cluster, spec) | {"Name": spec.node}
        disk = {"VolumeSize": cloud.disk_gb, "VolumeType": "gp3", "Encrypted": True, "DeleteOnTermination": True}
        request = {
            "ClientToken": group,
            "ImageId": image["ImageId"],
            "InstanceType": cloud.type,
            "MinCount": 1,
            "MaxCount": 1,
            "UserData": spec.script,
            "InstanceInitiatedShutdownBehavior": "terminate",
            # With one hop, a container behind a bridge gets no token, so it cannot read the user data.
            "MetadataOptions": {"HttpEndpoint": "enabled", "HttpTokens": "required", "HttpPutResponseHopLimit": 1},
            "BlockDeviceMappings": [{"DeviceName": image["RootDeviceName"], "Ebs": disk}],
            "NetworkInterfaces": [
                {"DeviceIndex": 0, "Groups": [group], "AssociatePublicIpAddress": True, "DeleteOnTermination": True}
            ],
            "TagSpecifications": [
                _tag_specification("instance", tags | {common.HOST_KEY_TAG: spec.host_key}),
                _tag_specification("volume", tags),
            ],
        }
        # T3, T3a and T4g default to `unlimited`, which bills CPU time above the baseline. Only T types take this option
        # (Amazon EC2 User Guide, "Unlimited mode for burstable performance instances").
        if re.match(r"t\d", cloud.type):
            request["CreditSpecification"] = {"CpuCredits": "standard"}
        if cloud.spot:
            options = {"SpotInstanceType": "one-time", "InstanceInterruptionBehavior": "terminate"}
            request["InstanceMarketOptions"] = {"MarketType": "spot", "SpotOptions": options}
        # Both mean that an earlier call, with another script, has used the token.
        with _ignore("IdempotentParameterMismatch", "IdempotentInstanceTerminated"):
            self._call(cloud.region, "run_instances", **request)
        return True

    def _has_started(self, spec: InstanceSpec, token: str) -> bool:
        """Return whether the instance is past `pending`. EC2 reports some refusals only by terminating it."""
        for data in self._instances(spec.cloud.region, spec.node):
            if data.get("ClientToken") == token:
                if data["State"]["Name"] not in STATES:
                    reason = data.get("StateReason", {})  # such as Client.VolumeLimitExceeded
                    kind = _kind(reason.get("Code", "").partition(".")[2])
                    raise _error(kind, f"the instance was terminated: {reason.get('Message', 'no reason given')}")
                return data["State"]["Name"] != "pending"
        return False

    def _is_alive(self, region: str, node: str, except_id: str = "") -> bool:
        instances = self._instances(region, node)
        return any(data["State"]["Name"] in STATES and data["InstanceId"] != except_id for data in instances)

    def _instances(self, region: str, node: str = "*") -> list[dict[str, Any]]:
        reservations = self._call(region, "describe_instances", Filters=self._tagged(node))["Reservations"]
        return [data for reservation in reservations for data in reservation["Instances"]]

    def _groups(self, region: str, node: str = "*") -> list[dict[str, Any]]:
        return self._call(region, "describe_security_groups", Filters=self._tagged(node))["SecurityGroups"]

    def _tagged(self, node: str) -> list[dict[str, Any]]:
        return _filters({f"tag:{common.CLUSTER_TAG}": self._cluster, f"tag:{common.NODE_TAG}": node})

    def _enabled_regions(self) -> list[str]:
        with self._translate_errors(""):
            regions = self._call(self._session.region_name or "us-east-1", "describe_regions")["Regions"]
        return sorted(region["RegionName"] for region in regions)

    def _call(self, region: str, operation: str, **parameters: Any) -> dict[str, Any]:
        """Send a request, and return the response with all its pages."""
        with self._lock:
            if region not in self._clients:
                self._clients[region] = self._session.client("ec2", region_name=region, config=CONFIG)
            client = self._clients[region]
        if client.can_paginate(operation):
            return client.get_paginator(operation).paginate(**parameters).build_full_result()
        return getattr(client, operation)(**parameters)

    @contextlib.contextmanager
    def _translate_errors(self, region: str) -> Iterator[None]:
        """Convert the SDK's exceptions to CloudError. `region` is "" for a request about the whole account."""
        try:
            yield
        except exceptions.ClientError as error:
            message = error.response["Error"].get("Message") or ""
            kind = _kind(_code(error), message)
            # EC2 answers AuthFailure to a wrong key, to a wrong clock, and in a region that is not enabled.
            if kind == "credentials":
                if common.clock_is_wrong(error.response["ResponseMetadata"].get("HTTPHeaders", {}).get("date")):
                    raise _error("clock", "this computer's clock is more than 5 minutes off") from None
                if region and region not in self._enabled_regions():
                    raise _error(
                        "location", f"the region {region} is unknown, or not enabled for this account"
                    ) from None
            message = message.partition("Encoded authorization failure message")[0]
            raise _error(kind, f"{error.operation_name} failed ({_code(error)}): {message}", region) from None
        except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
            if region and region not in self._session.get_available_regions("ec2"):
                raise _error("location", f"the region {region} is unknown") from None
            raise _error("unreachable", str(error)) from None
        except REFRESH_ERRORS as error:
            raise _error("credentials", str(error)) from None
        except (exceptions.BotoCoreError, ResponseParserError, ValueError) as error:  # ValueError: a bad endpoint URL
            raise _error("api", str(error)) from None

    def list(self, location: str = "") -> list[Instance]:
        """See `Driver`. Without `location`, regions that a policy denies are skipped, unless it denies all."""
        if location:
            return self._list_region(location)
        regions = self._enabled_regions()
        with ThreadPoolExecutor(len(regions)) as pool:
            futures = [pool.submit(self._list_region, region) for region in regions]
        allowed = [future for future in futures if getattr(future.exception(), "kind", "") not in REGION_REFUSALS]
        return [instance for future in allowed or futures for instance in future.result()]


def _instance(region: str, data: dict[str, Any]) -> Instance:
    tags = _tags(data)
    return Instance(
        "aws",
        region,
        tags[common.NODE_TAG],
        STATES[data["State"]["Name"]],
        id=data["InstanceId"],
        type=data["InstanceType"],
        address=data.get("PublicIpAddress", ""),
        created=data["LaunchTime"].timestamp(),
        expires=common.expiry(tags),
        host_key=tags.get(common.HOST_KEY_TAG, ""),
    )


def _tags(resource: dict[str, Any]) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in resource["Tags"]}


def _tag_specification(resource_type: str, tags: dict[str, str]) -> dict[str, Any]:
    return {"ResourceType": resource_type, "Tags": [{"Key": key, "Value": value} for key, value in tags.items()]}


def _filters(values: dict[str, str]) -> list[dict[str, Any]]:
    return [{"Name": name, "Values": [value]} for name, value in values.items()]


def _code(error: Exception) -> str:
    return error.response["Error"].get("Code", "") if isinstance(error, exceptions.ClientError) else ""


def _group_missing(error: Exception) -> bool:
    return _code(error) in GROUP_NOT_FOUND


def _kind(code: str, message: str = "") -> str:
    for kind, phrase in ERROR_MESSAGES.items():
        if phrase in message:
            return kind
    return next((kind for kind, codes in ERROR_CODES.items() if code in codes), "api")


def _error(kind: str, message: str, region: str = "") -> CloudError:
    provider = f"AWS {region}" if region else "AWS"
    return CloudError(kind, f"{provider}: {common.summary(message)}", HINTS[kind])


@contextlib.contextmanager
def _ignore(*codes: str) -> Iterator[None]:
    try:
        yield
    except exceptions.ClientError as error:
        if _code(error) not in codes:
            raise
