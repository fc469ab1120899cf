"""The state `swarm.cluster` on one node: swarm settings, CA and unlock key."""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import TYPE_CHECKING, Any, cast

from omega.consul import client
from omega.swarm import tokens
from omega.swarm.api import Change, Engine, LocalNode, SwarmError, describe
from omega.swarm.certificate import started_with
from omega.swarm.settings import ca, spec
from omega.swarm.waits import retried

if TYPE_CHECKING:
    from omega.swarm.record import Store
    from omega.swarm.settings.key import Keyring

RETRIES = 2  # attempts per update: a conflict is retried once
KEEP, NEVER = "keep", "never"


class SettingsRun:
    """
    One run of `swarm.cluster`.

    :param desired: {name in omega.swarm.settings.spec.NAMES: value}
    :param fixed: {name: value} of the settings that can be set only by `swarm init` or a join
    :param addresses: the addresses that `data_path_addr` resolves to on this node
    :param signing: (path of a CA certificate, path of its key) on this node, or None
    :param options: unlock, ca_timeout and even_if_down, as for the state
    """

    def __init__(
        self,
        engine: Engine,
        desired: dict[str, Any],
        keyring: Keyring,
        store: Store,
        fixed: dict[str, Any] | None = None,
        addresses: Collection[str] = (),
        signing: tuple[str | None, str | None] | None = None,
        **options: Any,
    ) -> None:
        self.engine, self.desired, self.keyring, self.store = engine, desired, keyring, store
        self.fixed, self.addresses, self.signing = fixed or {}, addresses, signing
        self.unlock = options.get("unlock") or KEEP
        self.ca_timeout = options.get("ca_timeout", 600)
        self.even_if_down = options.get("even_if_down", False)
        self.changes: dict[str, dict[str, Any]] = {}
        self.warnings: list[str] = []

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """Apply the settings, or with `test` only predict them. Return (result, comment) and fill `changes`."""
        try:
            return retried(lambda: self._run(test), self.engine, test)
        finally:
            self.engine.close()

    def _run(self, test: bool) -> tuple[bool | None, str]:
        if self.unlock not in (KEEP, NEVER):
            raise SwarmError("refused", f"unlock {self.unlock!r}: must be {KEEP} or {NEVER}")
        local = self.engine.local()
        if local.leaderless:
            raise SwarmError("no_leader", describe(local))
        if local.state != "active" and test:
            return None, f"{self.store.node}: would change once swarm.member has made it a member ({describe(local)})"
        if local.state != "active":
            hint = "; apply swarm.member first" if local.state == "inactive" else ""
            return False, f"{self.store.node}: {describe(local)}{hint}"
        if not local.control:
            self._forget(test)
            return self._result(test, f"{self.store.node} is a worker: only managers apply the swarm's settings")
        authority = self._signing()
        before = ca.fingerprint(ca.root_of(self.engine.cluster()))
        after, rotates = self._predict(authority) if test else self._update(authority)
        if rotates:
            self.changes["ca"] = {"old": before, "new": ca.fingerprint(authority[0]) if authority else "a new CA"}
        self._key(after, test)  # before the wait for the CA, so that this node can unlock itself meanwhile
        # `changes` also covers a rotation that an earlier attempt of this run started: the leader is briefly
        # unavailable while it renews its own certificate.
        can_finish = "ca" in self.changes and not (self.even_if_down and ca.down(self.engine))
        if not test:
            self._await_rotation(can_finish)
        if can_finish:
            self._publish_token(local, test)
        self.warnings += spec.fixed_differences(self.engine.cluster(), self.fixed, self._data_path())
        return self._result(test, f"swarm {local.cluster_id} has the settings of the site")

    def _result(self, test: bool, settled: str) -> tuple[bool | None, str]:
        if not self.changes:
            return True, settled
        names = ", ".join(self.changes)
        return (None, f"{self.store.node} would change: {names}") if test else (True, f"changed: {names}")

    # -- settings and CA -----------------------------------------------------------------------------------

    def _change(self, authority: tuple[str, str] | None) -> Change:
        def change(before: dict[str, Any]) -> dict[str, Any]:
            after = spec.merged(before, self.desired)
            if authority:
                # Concurrent managers cause only one rotation: the engine ignores a CA that it already has.
                certificate, key = authority
                after["CAConfig"] = {**(after.get("CAConfig") or {}), "SigningCACert": certificate, "SigningCAKey": key}
            return after

        return change

    def _signing(self) -> tuple[str, str] | None:
        """Return the (certificate, key) to rotate the CA to; None if none is given or the swarm already uses it."""
        if not self.signing or not any(self.signing):
            return None
        if self.desired.get("ca_force_rotate") is not None:
            raise SwarmError("refused", "signing_ca_cert and ca_force_rotate: give one of them, each rotates the CA")
        certificate = _read("signing_ca_cert", self.signing[0], "BEGIN CERTIFICATE")
        key = _read("signing_ca_key", self.signing[1], "PRIVATE KEY")
        if os.stat(cast(str, self.signing[1])).st_mode & 0o077:  # `_read` has rejected None
            raise SwarmError("refused", f"signing_ca_key {self.signing[1]}: others can read it; chmod 600 it first")
        has = ca.fingerprint(ca.root_of(self.engine.cluster()))
        return None if has == ca.fingerprint(certificate) else (certificate, key)

    def _predict(self, authority: tuple[str, str] | None) -> tuple[dict[str, Any], bool]:
        attrs = self.engine.cluster()
        after = self._change(None)(attrs["Spec"])
        self.changes.update(spec.differences(attrs["Spec"], after))
        rotates = bool(authority) or self._rotates(attrs["Spec"], after)
        if rotates:
            ca.refuse_if_down(self.engine, self.even_if_down)
        return after, rotates

    def _update(self, authority: tuple[str, str] | None) -> tuple[dict[str, Any], bool]:
        """Update the swarm; return (new spec, whether the update started a CA rotation)."""
        attrs = self.engine.cluster()
        change = self._change(authority)
        if authority or self._rotates(attrs["Spec"], change(attrs["Spec"])):
            ca.refuse_if_down(self.engine, self.even_if_down)
        before, after = self.engine.update_swarm(change, RETRIES)
        self.changes.update(spec.differences(before, after))
        return after, bool(authority) or self._rotates(before, after)

    def _await_rotation(self, can_finish: bool) -> None:
        """Wait for a CA rotation that this run started and that can finish. Warn about any other rotation."""
        if can_finish:
            ca.wait(self.engine, self.ca_timeout)
            self.changes["ca"]["new"] = ca.fingerprint(ca.root_of(self.engine.cluster()))
        elif self.engine.cluster().get("RootRotationInProgress"):
            hint = "it finishes once every node is back or removed (swarm.ca_status); apply again afterwards"
            self.warnings.append(f"{ca.progress(self.engine)[1]}: {hint}")

    @staticmethod
    def _rotates(before: dict[str, Any], after: dict[str, Any]) -> bool:
        old, new = ((item.get("CAConfig") or {}).get("ForceRotate") or 0 for item in (before, after))
        return new != old

    # -- unlock key ----------------------------------------------------------------------------------------

    def _key(self, after: dict[str, Any], test: bool) -> None:
        locks = bool((after.get("EncryptionConfig") or {}).get("AutoLockManagers"))
        if not locks or self.unlock == NEVER:
            self._forget(test)
            return
        key = self.engine.unlock_key()
        problem = self.keyring.problem(key) if key else "absent"
        if not problem:
            return
        if not test:
            if not key:
                raise SwarmError("refused", "autolock is on, but the engine returns no unlock key; run again")
            self.keyring.keep(key)
        self.changes["unlock key"] = {"old": problem, "new": f"kept in {self.keyring.path}"}

    def _forget(self, test: bool) -> None:
        if self.keyring.exists():
            self.changes["unlock key"] = {"old": f"kept in {self.keyring.path}", "new": "absent"}
            if not test:
                self.keyring.forget()

    # -- worker token --------------------------------------------------------------------------------------

    def _publish_token(self, local: LocalNode, test: bool) -> None:
        """Publish the worker token after a CA rotation, which changes the CA digest in the token."""
        try:
            record = self.store.record()
            if not record or record.cluster_id != local.cluster_id:
                return
            if test or tokens.publish(self.engine, self.store, local.cluster_id):
                self.changes["worker token"] = {"old": "outdated", "new": "published"}
        except client.ConsulError as error:
            self.warnings.append(f"the new worker token was not published: {error}; apply again")

    # -- immutable settings ----------------------------------------------------------------------------------

    def _data_path(self) -> tuple[str, Collection[str]] | None:
        """Return (the engine's data path address, the desired addresses), or None if the former is unknown."""
        if not self.fixed.get("data_path_addr"):
            return None
        former = started_with(self.engine.info().get("DockerRootDir") or "")
        return (former.get("DataPathAddr") or "", self.addresses) if former else None


def _read(name: str, path: str | None, holds: str) -> str:
    if not path:
        raise SwarmError("refused", f"{name}: missing; signing_ca_cert and signing_ca_key must be given together")
    try:
        with open(path, encoding="utf-8") as file:
            text = file.read()
    except (OSError, UnicodeDecodeError) as error:
        raise SwarmError("refused", f"{name} {path}: {getattr(error, 'strerror', None) or 'not text'}") from None
    if holds not in text:
        raise SwarmError("refused", f"{name} {path}: no PEM text with `{holds}`")
    return text
