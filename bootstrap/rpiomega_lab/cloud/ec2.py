"""A STAND-IN for Amazon EC2: moto's server, with a machine of the backend for each instance.

It adds the behaviour that the driver relies on and moto lacks: client tokens, DependencyViolation, regions that are not
enabled, clock skew and, on request, eventual consistency. It checks the access key's ID, but no signature.

Sources: Amazon EC2 Developer Guide, "Eventual consistency", "Ensuring idempotency" and "Error codes".
"""

from __future__ import annotations

import base64
import io
import itertools
import os
import re
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

from moto.ec2.models import ec2_backends
from moto.ec2.models.amis import Ami
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug import Request, Response

from rpiomega_lab.cloud.backend import Backend
from rpiomega_lab.cloud.server import ApiError, Call, Server, without_proxy

ACCESS_KEY = "stand-in"
DEBIAN_ACCOUNT = "136693071363"
DISABLED_REGION = "af-south-1"
# (owner, name, day in October 2026). Only the second image is the right choice.
IMAGES = [
    (DEBIAN_ACCOUNT, "debian-13-{}-20261001-2618", 1),
    (DEBIAN_ACCOUNT, "debian-13-{}-20261017-2634", 17),
    (DEBIAN_ACCOUNT, "debian-13-{}-20261009-2626", 9),
    (DEBIAN_ACCOUNT, "debian-13-backports-{}-20261021-2638", 21),
    (DEBIAN_ACCOUNT, "debian-13-{}-daily-20261022-2639", 22),
    ("666666666666", "debian-13-{}-20261023-2640", 23),
]
_accounts = itertools.count(100000000001)  # moto's state is global, so each stand-in has an account of its own


def serve(backend: Backend, port: int = 0) -> Ec2:
    """Start the stand-in in threads of this process; port 0 selects a free port."""
    return Ec2(backend, port)


@dataclass
class Launch:
    """A successful RunInstances request, with moto's `instance`."""

    call: Call
    instance: Any
    response: Response


class Ec2(Server):
    """The stand-in. `fail` takes EC2's actions and error codes: ``fail("RunInstances", "VcpuLimitExceeded")``.

    For tests: `region` returns moto's model of a region. With `lag`, a new instance is missing from that number of
    listings, a new group is unknown to that number of changes, and a terminated instance blocks that number of
    requests to delete its group.
    """

    def __init__(self, backend: Backend, port: int) -> None:
        os.environ["MOTO_EC2_LOAD_DEFAULT_AMIS"] = "false"  # loading them takes a second for each region
        self.lag = 0
        self._moto = create_backend_app("ec2")
        self._account = str(next(_accounts))
        self._regions: dict[str, Any] = {}
        self._launches: list[Launch] = []
        self._running: set[str] = set()  # the instances that have a machine
        self._stale_reads: Counter[tuple[str, str]] = Counter()
        super().__init__(backend, port)

    def environment(self, folder: Path) -> dict[str, str]:
        """Write an empty profile to `folder`, and return the variables that direct boto3 to the stand-in."""
        folder.mkdir(parents=True, exist_ok=True)
        profile = folder / "aws-profile"
        profile.write_text("[default]\n", encoding="utf-8")
        return without_proxy() | {
            "AWS_ENDPOINT_URL": self.url,
            "AWS_ENDPOINT_URL_EC2": self.url,
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": "stand-in",
            "AWS_PROFILE": "default",
            "AWS_DEFAULT_PROFILE": "default",
            "AWS_CONFIG_FILE": str(profile),
            "AWS_SHARED_CREDENTIALS_FILE": str(profile),
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def region(self, name: str) -> Any:
        """Return moto's model of a region. Its first use adds the images, and the region to DescribeRegions."""
        if name not in self._regions:
            model = self._regions[name] = ec2_backends[self._account][name]
            model.default_vpc.cidr_block = self.backend.network
            for debian, ec2 in (("amd64", "x86_64"), ("arm64", "arm64")):
                for owner, pattern, day in IMAGES:
                    image_id = f"ami-{len(model.amis):017x}"
                    model.amis[image_id] = Ami(
                        model,
                        image_id,
                        name=pattern.format(debian),
                        owner_id=owner,
                        public=True,
                        architecture=ec2,
                        creation_date=datetime(2026, 10, day),
                        root_device_name="/dev/xvda",
                    )
        return self._regions[name]

    def respond(self, request: Request) -> Response:
        """Return the response to a request."""
        body = request.get_data()
        request.environ["wsgi.input"] = io.BytesIO(body)  # moto reads it again
        request.environ["HTTP_X_MOTO_ACCOUNT_ID"] = self._account
        parameters = dict(parse_qsl(body.decode()))
        scope = re.search(r"Credential=([^/]*)/\d+/([^/]+)/", request.headers.get("Authorization", ""))
        key, region = scope.groups() if scope else ("", "")
        call = Call(parameters.get("Action", ""), region, parameters)
        error = self.record(call)
        enabled = region != DISABLED_REGION and region in ec2_backends[self._account]
        if key != ACCESS_KEY or not enabled or abs(self.clock_skew) > 300:
            error = ApiError("AuthFailure", "AWS was not able to validate the provided access credentials", 401)
        if error:
            return _error_response(error)
        self._sync_machines()
        try:
            return self._dispatch(call, request)
        except ApiError as refusal:
            return _error_response(refusal)
        finally:
            self._sync_machines()

    def _dispatch(self, call: Call, request: Request) -> Response:
        model = self.region(call.location)
        group = call.parameters.get("GroupId", "")
        if call.action == "DescribeRegions":
            names = {"us-east-1", "eu-central-1", *self._regions}
            items = "".join(f"<item><regionName>{name}</regionName></item>" for name in sorted(names))
            return Response(f"<DescribeRegionsResponse><regionInfo>{items}</regionInfo></DescribeRegionsResponse>")
        if call.action == "RunInstances":
            return self._run_instances(call, request)
        if call.action == "TerminateInstances":  # moto fails for an instance that is already terminated
            for launch in self._launches:
                if launch.instance.id in call.parameters.values() and launch.instance.state != "terminated":
                    launch.instance.terminate()
            return Response("<TerminateInstancesResponse><instancesSet/></TerminateInstancesResponse>")
        if call.action == "DescribeInstances":
            reservations = model.reservations
            model.reservations = {key: each for key, each in reservations.items() if not self._is_stale("list", key)}
            try:
                return self._forward(request)
            finally:
                model.reservations = reservations
        if call.action == "AuthorizeSecurityGroupIngress" and self._is_stale("change", group):
            raise ApiError("InvalidGroup.NotFound", f"The security group '{group}' does not exist")
        if call.action == "DeleteSecurityGroup":
            users = [launch.instance for launch in self._launches if group in _groups(launch.call)]
            if any(instance.state != "terminated" or self._is_stale("release", group) for instance in users):
                raise ApiError("DependencyViolation", f"resource {group} has a dependent object")
        return self._forward(request)

    def _run_instances(self, call: Call, request: Request) -> Response:
        token = call.parameters.get("ClientToken")
        for launch in self._launches:
            if token and (launch.call.location, launch.call.parameters.get("ClientToken")) == (call.location, token):
                if launch.instance.state == "terminated":
                    raise ApiError("IdempotentInstanceTerminated", "The token belongs to a terminated instance")
                if launch.call != call:
                    raise ApiError("IdempotentParameterMismatch", "Arguments differ from the previous request")
                return launch.response
        model = self.region(call.location)
        groups = [model.get_security_group_from_id(group) for group in _groups(call)]
        if not all(groups):
            raise ApiError("InvalidGroup.NotFound", "The security group does not exist")
        response = self._forward(request)
        if match := re.search(r"<instanceId>(.*?)<", response.get_data(as_text=True)):
            instance = model.get_instance(match[1])
            self._launches.append(Launch(call, instance, response))
            ports = [f"{rule.from_port}/{rule.ip_protocol}" for group in groups for rule in group.ingress_rules]
            script = base64.b64decode(call.parameters.get("UserData", "")).decode()
            self._running.add(instance.id)
            instance.nics[0].public_ip = self.backend.boot("aws", instance.id, script, ports)
        return response

    def _sync_machines(self) -> None:
        """Stop or terminate the instances whose machines are off, and destroy the machines of terminated instances."""
        for launch in self._launches:
            instance = launch.instance
            if instance.state == "running" and self.backend.is_off(instance.id):
                if instance.lifecycle == "spot" or instance.instance_initiated_shutdown_behavior == "terminate":
                    instance.terminate()
                else:
                    instance.stop()
            if instance.state == "terminated" and instance.id in self._running:
                self._running.remove(instance.id)
                self.backend.destroy(instance.id)

    def _is_stale(self, purpose: str, resource: str) -> bool:
        self._stale_reads[purpose, resource] += 1
        return self._stale_reads[purpose, resource] <= self.lag

    def _forward(self, request: Request) -> Response:
        return Response.from_app(self._moto, request.environ, buffered=True)


def _groups(call: Call) -> list[str]:
    """Return the security groups of a RunInstances request."""
    return [value for key, value in call.parameters.items() if "SecurityGroupId." in key]


def _error_response(error: ApiError) -> Response:
    details = f"<Error><Code>{error.code}</Code><Message>{escape(error.message)}</Message></Error>"
    return Response(f"<Response><Errors>{details}</Errors><RequestID>0</RequestID></Response>", error.status)
