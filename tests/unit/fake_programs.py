"""Replaces the programs of a step by a function."""

from omega.system import apt, process, systemctl


def replace(monkeypatch, run):
    """Let `run(argv, **options)` answer for logged programs, and for the queries of systemd and apt."""
    monkeypatch.setattr(process, "logged", run)
    monkeypatch.setattr(systemctl, "query", lambda *arguments: run(["systemctl", *arguments]))
    monkeypatch.setattr(apt, "run", lambda *command: run(list(command)))
