"""
Obtain and renew the certificate for `ingress.domain`, on the master. These are its files among the secrets::

    acme/PROVIDER               the DNS provider's credentials, as JSON; only those that have obtained a certificate
    certificates/DOMAIN.pem     the chain and the key, for the managers' pillars
    certificates/DOMAIN.json    a CertificateRecord
    lego/                       the ACME accounts

rpiomega-acme.timer runs ``run.py omega.ingress.acme SETTINGS_FILE``; `rpiomega certificate` calls `ensure`.
"""

from __future__ import annotations

import json
import ssl
import sys
import time
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from omega.ingress import lego, lego_release
from omega.ingress.lego import AcmeError, AcmeSettings, Credentials
from omega.system import files, layout, process, schema
from omega.system.errors import Failure

RENEW_BEFORE = 30 * 86400  # seconds before the expiry


@dataclass(frozen=True)
class CertificateRecord:
    """
    What the master knows of a domain's certificate. The defaults mean that there is none.

    :param server: the ACME server that has issued it
    :param expires: seconds since 1970
    :param fallback_reason: of the lego that has requested it; see `omega.ingress.lego_release.Lego`
    :param renewal_error: why the last renewal has failed; "" if none has
    """

    server: str = ""
    expires: int = 0
    fallback_reason: str = ""
    renewal_error: str = ""


def certificate_file(secrets: Path, domain: str) -> Path:
    """Return the path of a domain's chain and key."""
    return secrets / layout.CERTIFICATE.format(domain)


def read_record(secrets: Path, domain: str) -> CertificateRecord:
    """Return the record of a domain's certificate; an empty one if either is missing, or the record is damaged."""
    if not certificate_file(secrets, domain).exists():
        return CertificateRecord()
    try:
        return schema.decode(CertificateRecord, json.loads(_record_file(secrets, domain).read_bytes()), "record")
    except (FileNotFoundError, ValueError):
        return CertificateRecord()


def ensure(secrets: Path, settings: AcmeSettings, credentials: Credentials) -> CertificateRecord:
    """
    Request a certificate if there is no current one from the site's server, or if the credentials are new.

    :param secrets: the master's directory of secrets
    :param credentials: replace the stored ones once they have obtained a certificate; {} for the stored ones
    :raises AcmeError: ``busy``, ``no_credentials``, or see `omega.ingress.lego.request`. The stored files are unchanged
    :raises Failure: lego cannot be installed
    """
    accounts = secrets / "lego"
    accounts.mkdir(mode=0o700, exist_ok=True)
    with open(accounts / ".lock", "wb", opener=files.private) as lock:
        if not files.try_lock(lock):
            raise AcmeError("busy", "another request for a certificate is running", "try again in a few minutes")
        credentials_file = secrets / "acme" / settings.provider
        stored = _read_credentials(credentials_file)
        credentials = credentials or stored
        if not credentials:
            hint = "run `rpiomega certificate`, and enter one"
            raise AcmeError("no_credentials", f"the master has no token for {settings.provider}", hint)
        record = read_record(secrets, settings.domain)
        if credentials == stored and record.server == settings.server and record.expires > time.time() + RENEW_BEFORE:
            return record
        program = lego_release.install(settings.mirror)
        pem = lego.request(program, settings, credentials, accounts)
        record = CertificateRecord(settings.server, _expiry(pem), program.fallback_reason)
        _write(secrets, credentials_file, json.dumps(credentials))
        _write(secrets, certificate_file(secrets, settings.domain), pem)
        _write_record(secrets, settings.domain, record)
        return record


def renew(secrets: Path, settings: AcmeSettings) -> None:
    """Call `ensure` with the stored credentials. Raise its error after recording it for `rpiomega status`."""
    try:
        record = ensure(secrets, settings, {})
    except Failure as error:
        if error.kind != "busy":
            record = read_record(secrets, settings.domain)
            _write_record(secrets, settings.domain, replace(record, renewal_error=error.message))
        raise
    if record.renewal_error:  # of settings that were reverted since
        _write_record(secrets, settings.domain, replace(record, renewal_error=""))


def _read_credentials(path: Path) -> Credentials:
    try:
        return schema.decode(Credentials, json.loads(path.read_bytes()), "credentials")
    except (FileNotFoundError, ValueError):
        return {}


def _expiry(pem: str) -> int:
    result = process.run(["openssl", "x509", "-noout", "-enddate"], 60, stdin=pem)
    if result.returncode:
        raise Failure(f"cannot read the new certificate: {result.error}", "on the master: sudo apt install openssl")
    return ssl.cert_time_to_seconds(result.stdout.strip().removeprefix("notAfter="))


def _record_file(secrets: Path, domain: str) -> Path:
    return certificate_file(secrets, domain).with_suffix(".json")


def _write_record(secrets: Path, domain: str, record: CertificateRecord) -> None:
    _write(secrets, _record_file(secrets, domain), json.dumps(asdict(record)))


def _write(secrets: Path, path: Path, text: str) -> None:
    """Write a private file that the Salt master can read, even if it does not run as root."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    files.inherit_owner(path.parent, secrets)
    files.write(str(path), text, 0o600, owner=secrets)


def main(settings_file: str) -> None:
    """Renew the certificate for the AcmeSettings in a JSON file. Exit with the error if that fails."""
    settings = AcmeSettings(**json.loads(Path(settings_file).read_bytes()))
    try:
        renew(Path(layout.SECRETS), settings)
    except Failure as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main(sys.argv[1])
