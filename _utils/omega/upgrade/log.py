"""The log of upgrades on the Salt master: one line for each event, for people."""

from __future__ import annotations

import os
import time
from typing import Any

PATH = "/var/log/rpiomega/upgrade.log"
LARGEST = 1_000_000  # bytes; then a new file begins, and one former file is kept


def write(event: str, path: str = PATH, **values: Any) -> None:
    """Add an event of a run to the log."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if os.path.exists(path) and os.path.getsize(path) > LARGEST:
        os.replace(path, f"{path}.1")
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640), "a", encoding="utf-8") as file:
        file.write(f"{time.strftime('%Y-%m-%d %H:%M:%S %z')} {text(event, values)}\n")


def text(event: str, values: dict[str, Any]) -> str:
    """Return an event in one line."""
    where = " ".join(str(values[key]) for key in ("step", "node") if values.get(key))
    if event == "plan":
        return "plan: " + (", ".join(f"{one['action']} {one['node']}".strip() for one in values["steps"]) or "nothing")
    if event == "start":
        return f"{where}: begins" + f" ({values['why']})" * bool(values.get("why"))
    if event == "done":
        return f"{where}: done after {values['seconds']} s"
    said = values.get("text") or "; ".join(filter(None, [values.get("cause"), values.get("hint")]))
    return f"{event}: {said}" if said else event
