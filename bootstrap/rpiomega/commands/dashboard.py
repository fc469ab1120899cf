"""`rpiomega dashboard`."""

from __future__ import annotations

import signal
import webbrowser
from pathlib import Path

import click

from rpiomega.commands import options
from rpiomega.health.dashboard import page, snapshot
from rpiomega.remote.session import Session


@click.command()
@click.option("--port", type=click.IntRange(0, 65535), default=8314, show_default=True, help="0: any free port.")
@click.option("--no-open", is_flag=True, help="Do not open a browser.")
@click.option(
    "--export", type=click.Path(path_type=Path, dir_okay=False), help="Write one self-contained HTML file, and exit."
)
@options.connection(wait=5)
@options.pass_session
def dashboard(session: Session, port: int, no_open: bool, export: Path | None) -> None:
    """Show the cluster in a browser.

    Serves a read-only page on 127.0.0.1 until Ctrl-C. The page has the findings of `rpiomega status`, and plots if the
    site file has the section `monitoring`. It reaches the nodes only through SSH, and works while some are offline.
    """
    if export:
        export.write_text(page.render(snapshot.take(session), live=False), encoding="utf-8")
        session.say(f"wrote {export}")
        return
    from rpiomega.health.dashboard import server  # an export does not need Flask

    cluster = session.site.cluster
    url = server.start(server.create_app(server.LivePage(session)), port)
    session.say(f"The dashboard of {cluster} is at {url} (Ctrl-C stops it)")
    try:
        if not no_open:
            webbrowser.open(url)
        while True:
            signal.pause()
    finally:
        session.pool.cancel()  # a request may be querying the nodes
