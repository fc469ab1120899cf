"""Shared by the commands that handle the master's secrets: the connection to the master, errors, and new files."""

from __future__ import annotations

import os
import resource
import sys
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from omega.core.errors import Failure
from rpiomega.commands.options import read_site, ready
from rpiomega.remote import reach

if TYPE_CHECKING:
    from collections.abc import Iterator

    from rpiomega.site import Site


@contextmanager
def reported() -> Iterator[None]:
    """Print an error of the block as cause and next step, and exit with 1. A crash writes no core file with secrets."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    try:
        yield
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        click.echo(f"{where}{error.strerror or error}\n  next: check the path and the disk", err=True)
        sys.exit(1)
    except Failure as error:
        where = f"{error.subject}: " if error.subject else ""
        click.echo(f"{where}{error.cause}" + f"\n  next: {error.hint}" * bool(error.hint), err=True)
        sys.exit(1)


@contextmanager
def connected(
    site_file: Path, ssh_config: Path | None, log_dir: Path | None, wait: float
) -> Iterator[tuple[Site, reach.Board]]:
    """Yield the site and a connection to its master."""
    name = read_site(site_file).master.name
    site, pool, bulk = ready(site_file, (name,), ssh_config, log_dir, 1)
    bulk.close()
    with pool:
        yield site, reach.master(pool, site, wait)


def write_new(path: Path, text: str) -> None:
    """Write a file that is not there yet, for its owner alone. Raise OSError."""
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(handle, "w", encoding="utf-8") as stream:
        stream.write(text)
