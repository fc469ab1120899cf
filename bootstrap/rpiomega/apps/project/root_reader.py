"""The program with which `deploy` reads a project's files that belong to another user: see `local_root.read`."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict
from pathlib import Path

from rpiomega.apps.project import app


def main() -> None:
    """Print the `app.summarize` of the request's `source`, or else the archive of its `paths` and `contents`."""
    request = json.load(sys.stdin)
    if "source" in request:
        print(json.dumps(asdict(app.summarize(Path(request["source"]), request["policy"]))))
        return
    sources: dict[str, Path | bytes] = {target: Path(path) for target, path in request["paths"].items()}
    sources |= {target: bytes.fromhex(content) for target, content in request["contents"].items()}
    app.write_archive(sources, sys.stdout.buffer)


if __name__ == "__main__":
    main()
