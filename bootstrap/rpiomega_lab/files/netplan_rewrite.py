#!/usr/bin/python3
"""STAND-IN for the patch with which Raspberry Pi OS's NetworkManager rewrites /etc/netplan at each start.

Each profile that netplan generates is written back as 90-NM-UUID.yaml, and all other YAML files are deleted. On the way
a definition loses its interface name, and gets `match: {}`. Source: the dumps of boards in iiab/iiab#4267 and #4347.
"""

import configparser
import io
import os
import subprocess
import uuid
from pathlib import Path

import netplan

DEFINITIONS = Path("/etc/netplan")
GENERATED = Path("/run/NetworkManager/system-connections")
GENERATOR = "/usr/libexec/netplan/generate"


def complete(keyfile: Path) -> str:
    """Add what NetworkManager adds to a profile that it loads, and return the profile's UUID."""
    profile = configparser.ConfigParser(interpolation=None, delimiters="=")
    profile.optionxform = str  # type: ignore[assignment, method-assign]
    profile.read(keyfile)
    connection = profile["connection"]
    connection.setdefault("uuid", str(uuid.uuid3(uuid.NAMESPACE_URL, keyfile.name)))
    if not profile.has_section("proxy"):
        profile.add_section("proxy")
    with keyfile.open("w") as file:
        profile.write(file, space_around_delimiters=False)
    return connection["uuid"]


def to_yaml(keyfile: Path) -> str:
    """Return netplan's definition of a profile."""
    parser = netplan.Parser()
    parser.load_keyfile(str(keyfile))
    state = netplan.State()
    state.import_parser_results(parser)
    text = io.StringIO()
    state._dump_yaml(text)
    return text.getvalue()


def main() -> None:
    os.umask(0o077)
    subprocess.run([GENERATOR], check=True)
    written = []
    for keyfile in GENERATED.glob("netplan-*.nmconnection"):
        definition = DEFINITIONS / f"90-NM-{complete(keyfile)}.yaml"
        temporary = definition.with_suffix(".new")
        temporary.write_text(to_yaml(keyfile))
        temporary.replace(definition)
        written.append(definition)
    for definition in DEFINITIONS.glob("*.yaml"):
        if definition not in written:
            definition.unlink()
    subprocess.run([GENERATOR], check=True)


if __name__ == "__main__":
    main()
