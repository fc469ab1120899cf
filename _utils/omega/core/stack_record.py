"""The record of a stack that `rpiomega deploy` owns: a private file on the master, which only managers receive."""

from __future__ import annotations

import contextlib
import json
import os
import re
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.core import files

FOLDER = "stacks"  # in the master's secrets folder
# A stack's name prefixes its service names, which are DNS names.
NAME = re.compile(r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?")
VERSIONED = "rpiomega.versioned"  # the label of a config or secret whose name ends with a digest of its content
DIGEST_LENGTH = 12  # hexadecimal digits


@dataclass(frozen=True)
class StackRecord:
    """
    All that a manager needs to deploy a stack.

    :param created: on the workstation, in seconds since 1970
    :param timeout: seconds to wait for the services
    :param with_registry_auth: send the deploying manager's registry credentials to the nodes
    :param compose: the Compose file for `docker stack deploy`, with every ``$`` escaped
    :param files: {file name: content in base64} of its configs and secrets
    :param private_values: the values of variables, to redact in results
    """

    created: float
    timeout: int
    with_registry_auth: bool
    compose: dict[str, Any] = field(repr=False)
    files: dict[str, str] = field(repr=False)
    private_values: list[str] = field(repr=False)

    def to_text(self) -> str:
        """Return the record as JSON. It travels as one string, which Salt neither merges nor converts."""
        return json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def from_text(cls, text: str) -> StackRecord:
        """Return the record of `to_text`. Raise ValueError or TypeError if it is damaged."""
        return cls(**json.loads(text))


def path(secrets: str, name: str) -> str:
    """Return the path of a stack's record in the secrets folder `secrets`."""
    return os.path.join(secrets, FOLDER, f"{name}.json")


def read_all(secrets: str) -> dict[str, str]:
    """Return {stack: record as text} for all records in the secrets folder."""
    records = {}
    with contextlib.suppress(FileNotFoundError):
        for file in sorted(os.listdir(os.path.join(secrets, FOLDER))):
            name, suffix = os.path.splitext(file)
            if suffix == ".json" and NAME.fullmatch(name) and (text := files.read(path(secrets, name))):
                records[name] = text
    return records


def write(secrets: str, name: str, text: str | None) -> None:
    """Replace a stack's record with a file that only the owner of the secrets folder can read; None deletes it."""
    folder = os.path.join(secrets, FOLDER)
    os.makedirs(folder, 0o700, exist_ok=True)
    files.inherit_owner(folder, secrets)
    if text is None:
        files.remove(path(secrets, name))
        files.sync_folder(folder)
    else:
        files.write(path(secrets, name), text, 0o600, secrets)


def is_versioned(name: str, stack: str) -> bool:
    """Return whether the name of a config or secret is one that `rpiomega deploy` generates for a stack."""
    return bool(re.fullmatch(rf"{re.escape(stack)}_.*-[0-9a-f]{{{DIGEST_LENGTH}}}", name))
