"""`rpiomega dashboard`."""

from __future__ import annotations

import signal
import webbrowser
from pathlib import Path

import click

from rpiomega.commands import options
from rpiomega.health.dashboard import page, server, workstation
from rpiomega.remote.session import Session


@options.command()
@click.option("--port", type=click.IntRange(0, 65535), default=8314, show_default=True, help="0: any free port.")
@click.option("--no-open", is_flag=True, help="Do not open a browser.")
@click.option(
    "--export", type=click.Path(path_type=Path, dir_okay=False), help="Write one self-contained HTML file, and exit."
)
@click.option("--password", is_flag=True, help="Print the password of https://CLUSTER.local, and exit.")
@options.connection(wait=5)
@options.pass_session
def dashboard(session: Session, port: int, no_open: bool, export: Path | None, password: bool) -> None:
    """Show the cluster in a browser.

    Serves a read-only page on 127.0.0.1 until Ctrl-C: the apps, the findings of `rpiomega status`, events, nodes and
    backups. It queries the nodes through SSH. With an ingress, the same page is always at https://CLUSTER.local.
    """
    if password:
        session.say(workstation.read_password(session))
        return
    if export:
        export.write_text(page.render(workstation.take(session), live=False), encoding="utf-8")
        session.say(f"wrote {export}")
        return
    cluster = session.site.cluster
    url = server.start(server.create_app(server.LivePage(lambda: workstation.take_again(session))), port)
    session.say(f"The dashboard of {cluster} is at {url} (Ctrl-C stops it)")
    try:
        if not no_open:
            webbrowser.open(url)
        while True:
            signal.pause()
    finally:
        session.pool.cancel()  # a request may be querying the nodes
