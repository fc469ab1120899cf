"""Issue a certificate for each .local name, as a file for Traefik. Each manager has its own keys."""

from __future__ import annotations

import json
import tempfile
import time
from pathlib import Path

from omega.system import files, process

TIME_FORMAT = "%Y%m%d%H%M%SZ"
# In seconds.
OPENSSL_TIMEOUT = 300
DAY = 86400
VALIDITY = 365 * DAY  # Apple's systems refuse more than 825 days: support.apple.com/103769
RENEW_BEFORE = 120 * DAY
BACKDATE = DAY  # a client's clock may be behind

# `openssl ca` needs a configuration file and a database, but `openssl x509` cannot backdate before release 3.4.
OPENSSL_CONFIG = """\
[ca]
default_ca = local
[local]
database = index
serial = serial
new_certs_dir = .
default_md = sha256
policy = policy
x509_extensions = server
[policy]
organizationName = supplied
[server]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
authorityKeyIdentifier = keyid
subjectAltName = DNS:{name}
"""


def openssl(*arguments: object, cwd: Path | None = None, stdin: str = "") -> str:
    """Run openssl and return its output. Raise OSError if it fails."""
    result = process.run(["openssl", *map(str, arguments)], OPENSSL_TIMEOUT, stdin, cwd=cwd)
    if result.returncode:
        raise OSError(f"openssl {arguments[0]}: {' '.join(result.stderr.split())}")
    return result.stdout


def issue(name: str, authority: Path, now: float) -> tuple[str, str]:
    """Return a new (certificate chain, key) for `name` as PEM. `authority` is the CA's directory, `now` a Unix time."""
    start = time.strftime(TIME_FORMAT, time.gmtime(now - BACKDATE))
    end = time.strftime(TIME_FORMAT, time.gmtime(now + VALIDITY))
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        (work / "config").write_text(OPENSSL_CONFIG.format(name=name))
        (work / "index").touch()
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key"]
        openssl("req", "-new", *new_key, "-subj", "/O=rpiomega", "-out", "request", cwd=work)
        signer = ["-config", "config", "-cert", authority / "cert.pem", "-keyfile", authority / "key.pem"]
        dates = ["-startdate", start, "-enddate", end]
        certificate = openssl("ca", "-batch", "-notext", "-rand_serial", *signer, *dates, "-in", "request", cwd=work)
        return certificate + (authority / "cert.pem").read_text(), (work / "key").read_text()


def is_current(path: Path, authority: Path, now: float) -> bool:
    """Return whether a Traefik file has a certificate of this CA that is valid now, and for RENEW_BEFORE more."""
    try:
        certificate = json.loads(path.read_text())["tls"]["certificates"][0]["certFile"]
        for moment in (now, now + RENEW_BEFORE):
            trust = ("-trusted", authority / "root.pem", "-untrusted", authority / "cert.pem")
            openssl("verify", *trust, "-attime", int(moment), stdin=certificate)
    except (OSError, ValueError, LookupError):
        return False
    return True


def update_certificates(names: set[str], authority: Path, directory: Path, now: float) -> None:
    """Keep one file NAME.local.yml with a current certificate for each name in `directory`, and no others."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in directory.glob("*.local.yml"):
        if path.stem not in names:
            path.unlink()
    for name in sorted(names):
        path = directory / f"{name}.yml"
        if is_current(path, authority, now):
            continue
        # Traefik accepts PEM in place of a path, so one rename replaces certificate and key, and triggers the reload.
        certificate, key = issue(name, authority, now)
        config = {"tls": {"certificates": [{"certFile": certificate, "keyFile": key}]}}
        files.write(str(path), json.dumps(config), 0o600)
        print(f"{name}: issued a certificate", flush=True)
