"""The option that takes a recovery kit."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from omega.core.errors import Failure
from rpiomega.backup import kit

if TYPE_CHECKING:
    from os import PathLike


class _Kit(click.Path):
    """Reads a recovery kit from a file or from standard input (`-`); anything else is bad input."""

    def convert(  # type: ignore[override]  # returns what the file has, where click.Path returns its path
        self, value: str | PathLike[str], param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, Any]:
        path = str(super().convert(value, param, ctx))
        try:
            return kit.read(sys.stdin.read() if path == "-" else Path(path).read_text(errors="replace"))
        except OSError as error:
            self.fail(f"{path}: {error.strerror}", param, ctx)
        except Failure as error:
            self.fail(f"{path}: {error.cause}; {error.hint}", param, ctx)


KIT = _Kit(dir_okay=False, allow_dash=True, exists=True)
