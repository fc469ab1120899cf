"""Which ports a new version must open again. test_app_startup.py has how long it may take."""

import pytest
from simulated_docker import version_of

from omega.apps.model.version import ALWAYS, Forward, Port, ProjectFile
from omega.apps.run import docker_api, ports

HOST = {"network_mode": "host"}
EXPOSED = {"old": ["1883/tcp", "8883/tcp", "51820/udp"], "new": ["1883/tcp", "51820/udp"]}


class Listeners(ports.Listeners):
    """The service web listens on these ports, such as "53/udp". Those in `dns` answer a query."""

    def __init__(self, listening, dns):
        self.ports = [Port("web", int(text[:-4]), text[-3:]) for text in listening.split()]
        self.dns = dns

    def of(self, service):
        return self.ports if service == "web" else []

    def answers_dns(self, port):
        return str(port) in self.dns


@pytest.fixture(autouse=True)
def images(monkeypatch):
    monkeypatch.setattr(docker_api, "image", lambda name: {"Config": {"ExposedPorts": EXPOSED.get(name)}})


def required(old, new, listening, dns=()):
    return " ".join(map(str, ports.required(old, new, Listeners(listening, dns))))


def publishing(*pairs, protocol="tcp"):
    entries = [{"published": published, "target": target, "protocol": protocol} for published, target in pairs]
    return version_of(service={"ports": entries})


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (publishing(("1883", 1883), ("9001", 9001)), "1883/tcp"),  # the second was closed before
        (publishing(("1883", 1884)), "1884/tcp"),
        (publishing(("1884", 1883)), ""),
        (publishing(("1883", 1883), protocol="udp"), ""),
        (publishing(), ""),
    ],
)
def test_a_published_port_counts_while_the_compose_file_keeps_it(new, expected):
    assert required(publishing(("1883", 1883), ("9001", 9001)), new, "1883/tcp 8080/tcp") == expected


def test_a_routed_port_counts_and_a_session_in_a_published_range_does_not():
    version = publishing(("21", 21), *((str(number), number) for number in range(21100, 21105)))
    assert required(version, version, "21/tcp 21104/tcp") == "21/tcp"
    version = version_of(forwards=[Forward("web", 80)])
    assert required(version, version, "80/tcp") == "80/tcp"


@pytest.mark.parametrize(
    ("listening", "expected"),
    [
        ("8123/tcp 67/udp 51820/udp 5335/udp", "8123/tcp 67/udp 51820/udp 5335/udp"),
        ("40123/tcp 40123/udp 871/udp 12345/udp", ""),  # random
        ("1883/tcp 8883/tcp", "1883/tcp"),  # the new image no longer exposes the second
    ],
)
def test_on_the_host_network_each_fixed_port_counts(listening, expected):
    versions = [version_of(image, service=HOST) for image in ("old", "new")]
    assert required(*versions, listening, dns=["5335/udp", "40123/udp"]) == expected


def test_new_settings_may_close_a_port_that_no_compose_file_names():
    def version(image, digest="1", **settings):
        return version_of(image, ["/srv/conf"], HOST | settings, files={"/srv/conf": ProjectFile(ALWAYS, digest)})

    assert required(version("old"), version("new"), "53/tcp")
    assert not required(version("old"), version("new", digest="2"), "53/tcp")
    assert not required(version("old"), version("new", environment={"PORT": "54"}), "53/tcp")


@pytest.mark.parametrize(
    ("network", "expected"), [({}, ""), ({"external": True}, "1883/tcp"), ({"driver": "macvlan"}, "1883/tcp")]
)
def test_an_exposed_port_counts_on_a_network_with_other_clients(network, expected):
    versions = [version_of(image) for image in ("old", "new")]
    for version in versions:
        version.compose["networks"]["default"] |= network
    assert required(*versions, "1883/tcp 9229/tcp") == expected
