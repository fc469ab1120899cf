"""`rpiomega ca`."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.setup.ca import fetch_certificate

INSTRUCTIONS = """\
Trust it on each device:
  Debian, Ubuntu  sudo cp {file} /usr/local/share/ca-certificates/rpiomega-ca.crt && sudo update-ca-certificates
  Fedora, Arch    sudo trust anchor {file}
  macOS           sudo security add-trusted-cert -d -k /Library/Keychains/System.keychain {file}
  Windows         certutil -user -addstore Root {file}
  iOS             Open the file, and install the profile in Settings > General > VPN & Device Management.
                  Then enable it in Settings > General > About > Certificate Trust Settings.
  Android         Settings > Security > Encryption & credentials > Install a certificate > CA certificate
  Firefox         Settings > Privacy & Security > View Certificates > Authorities > Import
  Chrome (Linux)  chrome://certificate-manager > Local certificates > Installed by you > Import"""


@options.command()
@options.connection()
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    default="rpiomega-ca.crt",
    show_default=True,
    help="File to write.",
)
@options.pass_session
def ca(session: Session, out: Path) -> None:
    """Export the CA certificate for https://NAME.local.

    A device that trusts this certificate opens your apps without a warning. The CA is valid only for .local names.
    """
    certificate, fingerprint = fetch_certificate(session)
    out.write_bytes(certificate)
    session.say(f"Wrote {out}", f"SHA-256 fingerprint: {fingerprint}", "")
    session.say(*INSTRUCTIONS.format(file=shlex.quote(str(out))).splitlines())
    session.say("", f"Then open https://{session.site.cluster}.local to see your apps.")
    session.say("For a device that cannot import a CA, such as a TV, see `rpiomega certificate --help`.")
