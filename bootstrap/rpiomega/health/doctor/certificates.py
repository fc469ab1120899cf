"""Findings about the certificates on a node."""

from __future__ import annotations

import time
from collections.abc import Iterator

from omega.health.monitoring.certificates import PATTERNS
from omega.system import limits
from rpiomega.output.finding import Finding, apply_hint


def expires_soon(expiry: float, now: float) -> bool:
    """Return whether a certificate should have been renewed by now. Both are Unix times."""
    return expiry - now < limits.CERTIFICATE_DAYS * 86400


def check(node: str, expiries: dict[str, float], now: float) -> Iterator[Finding]:
    """Yield a finding for each kind of certificate that `expires_soon`."""
    for kind, expiry in expiries.items():
        if kind in PATTERNS and expires_soon(expiry, now):
            day = time.strftime("%Y-%m-%d", time.localtime(expiry))
            message = f'the certificate "{kind}" is valid only until {day}'
            hint = "rpiomega certificate" if kind == "acme" else apply_hint()
            yield Finding(node, "certificate", "error" if expiry < now else "warning", message, hint)
