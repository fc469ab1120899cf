"""Report the pinned versions that are behind their newest release: `python -m tests.pins`.

Prints a Markdown table. The exit code is 1 if a pin is behind, or if its releases cannot be read. It needs only git
and PyYAML, and reads the tags of each project's repository.
"""

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import yaml

SETTINGS = Path(__file__).parents[1] / "salt/rpiomega"
LEGO_RELEASE = Path(__file__).parents[1] / "_utils/omega/ingress/lego_release.py"
# Without release candidates, and the tags of other modules or editions, such as Consul's api/v1.33.0.
RELEASE_TAG = re.compile(r"refs/tags/v?(\d+(?:\.\d+)+)$", re.MULTILINE)


@dataclass(frozen=True)
class Pin:
    """A version that the nodes get. `place` says where to change it."""

    name: str
    version: str
    repository: str
    place: str


def numbers(version):
    return [int(part) for part in version.split(".")]


def locked(package, file):
    """Return a package's version in a lock file; of several, the one for the newest Python."""
    versions = re.findall(rf"^{package}==([\d.]+)", (SETTINGS / "locks" / file).read_text(), re.MULTILINE)
    return max(versions, key=numbers)


def tag(image):
    return re.search(r":v?([\d.]+)", image)[1]


def current_pins():
    """Return the pins of this checkout. Docker and Debian's packages have none."""
    site = yaml.safe_load((SETTINGS / "site.yaml").read_text())["site"]
    lego = re.search(r'^VERSION = "(.+)"', LEGO_RELEASE.read_text(), re.MULTILINE)[1]
    rest_server = yaml.safe_load((SETTINGS / "defaults.yaml").read_text())["rest_server"]["version"]
    rows = [
        ("Traefik", tag(site["ingress"]["image"]), "traefik/traefik", "ingress.image"),
        ("Consul", tag(site["consul"]["image"]), "hashicorp/consul", "consul.image"),
        ("restic", site["backup"]["restic"]["version"], "restic/restic", "backup.restic.version, restic_release.py"),
        ("rest-server", rest_server, "restic/rest-server", "defaults.yaml"),
        ("lego", lego, "go-acme/lego", "lego_release.py"),
        ("Salt", locked("salt", f"salt-{site['salt']['version']}.txt"), "saltstack/salt", "salt-*.in, make lock"),
        ("b2", locked("b2", "b2.txt"), "Backblaze/B2_Command_Line_Tool", "make lock"),
        ("b2sdk", locked("b2sdk", "b2.txt"), "Backblaze/b2-sdk-python", "make lock"),
        ("Docker SDK", locked("docker", "onedir.txt"), "docker/docker-py", "make lock"),
        ("py-consul", locked("py-consul", "onedir.txt"), "criteo/py-consul", "make lock"),
    ]
    return [Pin(name, version, f"https://github.com/{project}", place) for name, version, project, place in rows]


def problem(pin):
    """Return how a pin is behind, or why that is unknown; "" if it is the newest release."""
    command = ["git", "ls-remote", "--tags", "--refs", pin.repository]
    tags = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout
    releases = sorted(RELEASE_TAG.findall(tags), key=numbers)
    if pin.version not in releases:
        return f"unknown: cannot find this release at {pin.repository}"
    newest = releases[-1]
    if pin.version == newest:
        return ""
    newest_patch = [release for release in releases if numbers(release)[:-1] == numbers(pin.version)[:-1]][-1]
    if newest_patch in (pin.version, newest):
        return f"behind {newest}"
    return f"behind {newest_patch} and {newest}"


def report(pins):
    """Print the table; return the exit code."""
    problems = {pin: problem(pin) for pin in pins}
    print("| Component | Pinned | Status | Change it with |\n|---|---|---|---|")
    for pin in pins:
        print(f"| {pin.name} | {pin.version} | {problems[pin] or 'up to date'} | `{pin.place}` |")
    return 1 if any(problems.values()) else 0


if __name__ == "__main__":
    sys.exit(report(current_pins()))
