"""
Which images get a tag, and the errors of public registries.

tests/modules/apps/test_app_images.py has a real engine.
"""

import pytest

from omega.apps.images import registry_errors as errors
from omega.apps.images import tags
from omega.apps.model.version import AppVersion
from omega.cluster.swarm import hints

GET = 'Get "https://ghcr.io/v2/": '
RESOLVE = 'failed to resolve reference "ghcr.io/me/timeout:1": '


def test_only_a_digest_that_the_registry_has_given_for_a_tag_runs_under_it():
    images = {
        "a": "redis@sha256:1",
        "b": "index.docker.io/library/redis:latest@sha256:1",
        "built": "192.0.2.1:5490/shop/built:3@sha256:3",
        "conflicting": "redis:latest@sha256:2",
        "fixed": "traefik:3@sha256:4",
        "local": "mine",
    }
    services = {name: {"image": image} for name, image in images.items()}
    version = AppVersion({"services": services}, fixed_images=[images["fixed"]])
    assert tags.of_services(version) == dict.fromkeys("ab", "docker.io/library/redis:latest")


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (GET + "denied: denied", errors.LOGIN_REJECTED),
        (GET + "unauthorized: incorrect username or password", errors.LOGIN_REJECTED),
        ("errors:\ndenied: requested access to the resource is denied\nunauthorized: ...", errors.NO_ACCESS),
        (RESOLVE + "ghcr.io/me/timeout:1: not found", errors.NOT_FOUND),
        ("toomanyrequests: You have reached your unauthenticated pull rate limit.", errors.RATE_LIMIT),
        ("no matching manifest for linux/arm/v7 in the manifest list entries", errors.NO_PLATFORM),
        ("no match for platform in manifest: not found", errors.NO_PLATFORM),
        (GET + "dial tcp: lookup ghcr.io on 192.0.2.1:53: read: connection refused", errors.DNS),
        (GET + "tls: failed to verify certificate: x509: certificate has expired or is not yet valid", errors.CLOCK),
        (GET + "x509: certificate signed by unknown authority", errors.TLS),
        (GET + "net/http: TLS handshake timeout", errors.UNREACHABLE),
        (GET + "dial tcp 192.0.2.1:443: connect: network is unreachable", errors.UNREACHABLE),
        ("received unexpected HTTP status: 502 Bad Gateway", errors.DOWN),
        ("failed to register layer: write /usr/lib/a: no space left on device", errors.DISK_FULL),
        ("failed to register layer: mkdir /usr: permission denied", errors.OTHER),
    ],
)
def test_each_cause_has_its_kind(error, kind):
    assert errors.classify(error, "ghcr.io/me/shop", has_login=True).failure("ghcr.io/me/shop", "pi1").kind == kind


def test_the_task_of_a_stack_gets_the_same_hint_as_an_app():
    failure = errors.RegistryProblem(errors.RATE_LIMIT, "").failure("ghcr.io/me/shop", "pi1")
    assert hints.for_task(RESOLVE + "429 Too Many Requests", "pi1", "shop_web") == failure.hint
