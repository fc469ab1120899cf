"""
Read B2 key files, which only their owner may read, and the environment file of the b2 command.

A key file is YAML with the keys ``key_id`` and ``key``. The master keeps them in secrets/b2 and secrets/backup.
"""

from __future__ import annotations

import os

import yaml

from omega.system import files, input_limits, limited_yaml
from omega.system.errors import Failure


class KeyFileError(Failure):
    """A key file is missing, invalid or readable by others. The message never quotes its content."""


def read(path: str) -> dict[str, str]:
    """Return ``{key_id, key}`` from a key file. Raise KeyFileError if it cannot be used."""
    try:
        mode = os.stat(path).st_mode & 0o777
        text = input_limits.read(path).decode("utf-8")
        yaml.compose(text, limited_yaml.Loader)
        content = yaml.load(text, yaml.BaseLoader)  # no type conversion: an ID may look like a number
    except FileNotFoundError:
        raise KeyFileError(f"{path} does not exist: write the two lines `key_id: ...` and `key: ...` to it") from None
    except OSError as error:
        raise KeyFileError(f"{path} cannot be read ({error.strerror}): see `ls -l {path}`") from None
    except (yaml.YAMLError, UnicodeDecodeError):
        raise KeyFileError(f"{path} is not YAML: write two lines, `key_id: ...` and `key: ...`") from None
    if mode & 0o077:
        raise KeyFileError(
            f"{path} is accessible to other users (mode {mode:04o}): `chmod 600` it, and replace the key"
        )
    fields = content if isinstance(content, dict) else {}
    missing = [key for key in ("key_id", "key") if not fields.get(key) or not isinstance(fields[key], str)]
    if missing:
        raise KeyFileError(f"{path} lacks {' and '.join(missing)}: write two lines, `key_id: ...` and `key: ...`")
    return {"key_id": content["key_id"], "key": content["key"]}


def environment(account: dict[str, str]) -> str:
    """Return the content of an environment file for the b2 command."""
    lines = [f"B2_APPLICATION_KEY_ID={account['key_id']}", f"B2_APPLICATION_KEY={account['key']}"]
    if account["endpoint"]:
        lines.append(f"B2_ENVIRONMENT={account['endpoint']}")
    return "\n".join([*lines, ""])


def read_environment(path: str) -> dict[str, str] | None:
    """Return the account from a file that `environment` generated, or None."""
    text = files.read(path)
    variables = dict(line.split("=", 1) for line in (text or "").splitlines() if "=" in line)
    if not variables.get("B2_APPLICATION_KEY_ID") or not variables.get("B2_APPLICATION_KEY"):
        return None
    names = {"key_id": "B2_APPLICATION_KEY_ID", "key": "B2_APPLICATION_KEY", "endpoint": "B2_ENVIRONMENT"}
    return {field: variables.get(variable, "") for field, variable in names.items()}
