"""Configures the site's package caches, mirrors and certificate authorities before anything is downloaded."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from dataclasses import dataclass
from urllib.parse import urlsplit

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.system import apt, process
from omega.system.errors import Failure

APT = "/etc/apt/apt.conf.d/80rpiomega-proxy"
# pip reads this before /etc/pip.conf, which belongs to the system (Raspberry Pi OS adds piwheels there).
PIP = "/etc/xdg/pip/pip.conf"
CAS = "/usr/local/share/ca-certificates/rpiomega"
BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
MARK = "# Written by rpiomega from `sources` of the site file.\n"
_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass
class ConfigureSources(Step[None]):
    """Configures the site's package sources. Each argument may be empty.

    :param apt_proxy: URL of the package cache
    :param pip_index: URL of the Python package index
    :param ca: certificate authorities as PEM text
    """

    step_name = "sources"

    apt_proxy: str = ""
    pip_index: str = ""
    ca: str = ""

    def check(self) -> Diff:
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        if self._unbundled():
            diff.add("build the bundle of certificate authorities")
        if not diff and self.apt_proxy and shutil.which("apt-config"):
            self.board.check_drop_in(APT, "set sources.apt_proxy in the site file to that proxy")
        return diff

    def apply(self) -> None:
        changed = [file.path for file in self._files() if file.apply(self.board)]
        if not self.board.live:
            return
        if any(path.startswith(CAS) for path in changed) or self._unbundled():
            apt.install(["ca-certificates"])
            process.must(["update-ca-certificates"], timeout=180)

    def _unbundled(self) -> bool:
        """Return whether the system's bundle lacks a certificate of the site, as after a run that was interrupted."""
        bundle = self.board.read(BUNDLE) or ""
        return any(pem not in bundle for pem in self._certificates())

    def _certificates(self) -> list[str]:
        return _PEM.findall(self.ca)

    def _files(self) -> list[File]:
        proxy = self.apt_proxy
        desired = [File(APT, f'{MARK.replace("#", "//")}Acquire::http::Proxy "{proxy}";\n' if proxy else None)]
        desired.append(File(PIP, self._pip()))
        names = {pem: f"{CAS}/{hashlib.sha256(pem.encode()).hexdigest()[:16]}.crt" for pem in self._certificates()}
        paths = {path: f"{pem}\n" for pem, path in names.items()}
        if self.ca and not paths:
            raise Failure("sources.ca_bundle contains no certificate", "give a PEM file")
        desired += [File(path, pem) for path, pem in paths.items()]
        folder = self.board.path(CAS)
        present = os.listdir(folder) if os.path.isdir(folder) else []
        desired += [File(f"{CAS}/{name}", None) for name in sorted(present) if f"{CAS}/{name}" not in paths]
        return desired

    def _pip(self) -> str | None:
        index = self.pip_index
        lines = []
        if index:
            lines.append(f"index-url = {index}")
            if urlsplit(index).scheme == "http":
                lines.append(f"trusted-host = {urlsplit(index).hostname}")
        if self.ca:
            lines.append(f"cert = {BUNDLE}")
        if lines:
            return MARK + "[global]\n" + "\n".join(lines) + "\n"
        old = self.board.read(PIP)
        # Preserve a file that rpiomega did not write.
        return old if old is not None and not old.startswith(MARK) else None
