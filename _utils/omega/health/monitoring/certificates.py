"""When the certificates of a node expire, for the metrics and for `rpiomega doctor`."""

from __future__ import annotations

import functools
import glob
import json
import re
from collections.abc import Iterator
from datetime import datetime, timezone
from pathlib import Path

from omega.system import process

TIMEOUT = 10.0  # seconds
# {kind: its files}, in consul.config_dir and ingress.dynamic_dir of salt/rpiomega/defaults.yaml
PATTERNS = {
    "consul": "/etc/rpiomega/consul/tls/cert.pem",
    "consul-ca": "/etc/rpiomega/consul/tls/ca.pem",
    "local": "/var/lib/rpiomega/ingress/dynamic/*.local.yml",
    "local-ca": "/etc/rpiomega/local-ca/cert.pem",
    "acme": "/var/lib/rpiomega/ingress/dynamic/acme.yml",
}


def expiries() -> Iterator[tuple[str, float]]:
    """
    Yield each kind of certificate that this node has, with its earliest expiry as a Unix time.

    :raises Exception: OSError, ValueError or LookupError if a file is unreadable
    """
    for kind, pattern in PATTERNS.items():
        times = [_expiry(_read(path)) for path in glob.glob(pattern)]
        if times:
            yield kind, min(times)


@functools.lru_cache(maxsize=256)
def _expiry(pem: str) -> float:
    result = process.run(["openssl", "x509", "-noout", "-enddate"], TIMEOUT, pem)
    if result.returncode:
        raise ValueError(f"openssl: {result.error}")
    expiry = datetime.strptime(result.stdout.strip(), "notAfter=%b %d %H:%M:%S %Y GMT")
    return expiry.replace(tzinfo=timezone.utc).timestamp()


def _read(path: str) -> str:
    """Return the first certificate of a PEM file, or of a file for Traefik, which is JSON."""
    text = Path(path).read_text(encoding="utf-8")
    if path.endswith(".yml"):
        text = json.loads(text)["tls"]["certificates"][0]["certFile"]
    match = re.search("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", text)
    if not match:
        raise ValueError(f"{path} has no certificate")
    return match[0]
