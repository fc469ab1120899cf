"""Carries a Plan out. Each action can be done again: a run that was cut short is resumed by the same call."""

from __future__ import annotations

import errno
import http.client
import os
import shutil
import stat
from collections.abc import Callable
from dataclasses import replace

from omega.core import dockerd, edited, files, mounts
from omega.core.undo import packages, record, system
from omega.core.undo.plan import Plan
from omega.core.undo.record import Record, Text
from omega.core.undo.system import UndoError

ENGINE_TIMEOUT = 90


def carry_out(plan: Plan, before: Record | None, say: Callable[[str], object] = lambda line: None) -> None:
    """Do what a Plan says; `say` gets a line before each action, and may raise to end there.

    :raises UndoError: an action fails
    """
    if before and plan.kept.keys() - set(before.kept):
        before = replace(before, kept=sorted({*before.kept, *plan.kept}))
        record.write(before)
    for kind, names in (("containers", plan.containers), ("volumes", plan.volumes)):
        for name in names:
            say(f"remove {kind[:-1]} {name}")
            _from_engine(kind, name)
    for unit in plan.units:
        say(f"stop {unit}")
        _stop(unit)
    for path in plan.files:
        say(f"remove {path}")
        remove(path, before)
    if plan.packages:
        say(f"remove {len(plan.packages)} packages: {' '.join(plan.packages)}")
        packages.purge(plan.packages)
    for path in [*plan.leftovers, *plan.data]:
        say(f"remove {path}")
        remove(path, before)
    for path, text in plan.texts.items():
        say(f"{path} becomes what it was")
        restore(path, text, before)
    system.run("systemctl", "daemon-reload")
    for unit, state in plan.states.items():
        say(f"{unit}: {state}")
        _state(unit, state)
    for unit in plan.reloads:
        say(f"restart {unit}")
        system.run("systemctl", "try-reload-or-restart" if unit == "ssh.service" else "try-restart", unit)
    for user, group in plan.members:
        system.run("gpasswd", "-d", user, group)
    for name in plan.accounts:
        say(f"remove account {name}")
        _account(name)


def remove(path: str, before: Record | None) -> None:
    """Remove a file, or a folder with its content, and the folders above it that are empty then (see `_prune`).

    :raises UndoError: the system refuses it
    """
    try:
        if os.path.islink(path) or not os.path.isdir(path):
            files.remove(path)
        else:
            _tree(path)
    except OSError as error:
        cause = f"{error.filename or path} cannot be removed: {error.strerror}"
        hint = (
            "reboot this node, then run the same again"
            if error.errno == errno.EBUSY
            else "see `dmesg`, then run the same command again"
        )
        raise UndoError(cause, hint) from None
    _prune(os.path.dirname(path), before)


def _tree(path: str) -> None:
    """Remove a folder; of a mount point, only its content.

    :raises UndoError: something is mounted below it, such as a network share, whose files would be deleted
    """
    inside = mounts.below(os.path.realpath(path))
    if inside:
        cause = f"{path} is not removed: {inside[0]} is a mount, and what is behind it would be lost"
        hint = "stop what uses it and unmount it, or reboot this node; then run the same again"
        raise UndoError(cause, hint)
    if not os.path.ismount(path):
        shutil.rmtree(path)
        return
    for entry in os.scandir(path):
        shutil.rmtree(entry.path) if entry.is_dir(follow_symlinks=False) else os.unlink(entry.path)


def _prune(folder: str, before: Record | None) -> None:
    """Remove a folder and those above it while they are empty, not in the record, and of no package."""
    while folder.count("/") > 1 and not (before and before.had(folder)):
        if not (before and before.taken) and not folder.endswith(".d") and "rpiomega" not in folder:
            return
        if system.run("dpkg-query", "-S", folder).returncode == 0:
            return
        try:
            os.rmdir(folder)
        except OSError:
            return
        folder = os.path.dirname(folder)


def restore(path: str, text: Text | None, before: Record | None) -> None:
    """Restore a file to `text`; None removes it. The copies that this project kept beside it are removed."""
    if text is None:
        remove(path, before)
    elif text.link:
        files.link(path, text.text)
    else:
        _put(path, text)
    folder, name = os.path.split(path)
    for copy in os.listdir(folder) if os.path.isdir(folder) else []:
        if copy.startswith(name + edited.KEPT):
            files.remove(os.path.join(folder, copy))


def _put(path: str, text: Text) -> None:
    try:
        if files.read(path) != text.text:
            files.write(path, text.text, text.mode)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise UndoError(
                f"{path} cannot be written: {error.strerror}", "see `df` and `dmesg`, then run the same command again"
            ) from None
        # A bind mount (a container's /etc/hosts) cannot be renamed over, only rewritten.
        with open(path, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(text.text)
    there = os.stat(path)
    if (there.st_uid, there.st_gid, stat.S_IMODE(there.st_mode)) != (text.uid, text.gid, text.mode):
        os.chown(path, text.uid, text.gid)
        os.chmod(path, text.mode)


def _from_engine(kind: str, name: str) -> None:
    """Remove a volume, or a container and its image if no other container uses that."""
    image = ""
    try:
        if kind == "containers":
            found = dockerd.ask("GET", f"/containers/{name}/json", ENGINE_TIMEOUT)[1]
            image = (found or {}).get("Image", "")
            dockerd.ask("POST", f"/containers/{name}/stop?t=20", ENGINE_TIMEOUT)
        # With force a manager asks its swarm for a volume, too, which fails if that swarm has ended (moby,
        # api/server/router/volume).
        options = "force=true&v=true" if kind == "containers" else "force=false"
        status, answer = dockerd.ask("DELETE", f"/{kind}/{name}?{options}", ENGINE_TIMEOUT)
        if image:
            dockerd.ask("DELETE", f"/images/{image}?force=false", ENGINE_TIMEOUT)
    except (OSError, http.client.HTTPException) as error:
        raise UndoError(f"the Docker Engine does not remove {name}: {error}", "see `journalctl -u docker`") from None
    if status not in (200, 204, 404):
        said = (answer or {}).get("message", status)
        raise UndoError(
            f"the Docker Engine does not remove {name}: {said}",
            "see `journalctl -u docker`, then run the same command again",
        )


def _stop(unit: str) -> None:
    system.run("systemctl", "disable", "--quiet", unit)
    done = system.run("systemctl", "stop", unit)
    if done.returncode and "not loaded" not in done.stdout and "not found" not in done.stdout:
        said = (done.stdout.strip().splitlines() or ["no reason given"])[-1]
        raise UndoError(f"{unit} does not stop: {said}", f"see `systemctl status {unit}`, then run the same again")


def _state(unit: str, state: str) -> None:
    if state.startswith("masked"):
        system.run("systemctl", "mask", "--quiet", unit)
        return
    system.run("systemctl", "unmask", "--quiet", unit)
    if state.startswith("enabled"):
        system.run("systemctl", "enable", "--quiet", unit)
        system.run("systemctl", "start", unit)
    else:
        system.run("systemctl", "disable", "--quiet", unit)


def _account(name: str) -> None:
    if system.run("getent", "passwd", name).returncode == 0:
        system.run("userdel", name)
    if system.run("getent", "group", name).returncode == 0:
        done = system.run("groupdel", name)
        if done.returncode:
            raise UndoError(f"the group {name} cannot be removed: {done.stdout.strip()}", f"see `getent group {name}`")
