"""Reduces free text to known phrases: the fixed parts of rpiomega's own messages, and well-known errors of programs.

Whatever else a message has, such as a command line or a URL, may be secret. The result is composed of the phrases
alone, so it does not depend on what a secret looks like.
"""

from __future__ import annotations

import ast
import builtins
import errno
import functools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import omega
import rpiomega
from rpiomega import paths

GAP = "[...]"
MAX_INPUT = 4000  # characters of a message that are searched
MIN_LENGTH = 10  # characters of a phrase from the source; a shorter one says nothing
OTHER_PROGRAMS = (
    # apt, dpkg and pip
    *("Unable to locate package", "has no installation candidate", "Failed to fetch", "Could not get lock"),
    *("Could not resolve", "Temporary failure resolving", "Hash Sum mismatch", "is not valid yet", "is not signed"),
    *("Unmet dependencies", "held broken packages", "dpkg was interrupted", "returned an error code"),
    *("No matching distribution found", "Failed building wheel", "404 Not Found"),
    # Names, TLS and SSH
    *("Temporary failure in name resolution", "Name or service not known", "no such host", "i/o timeout"),
    *("certificate verify failed", "certificate has expired or is not yet valid", "signed by unknown authority"),
    *("Host key verification failed", "Permission denied (publickey", "context deadline exceeded"),
    # Salt
    *("Rendering SLS", "Problem encountered installing package", "One or more requisite failed", "Pillar failed"),
    *("has cached the public key", "Attempt to authenticate with the salt master failed", "Message timed out"),
    # Docker and Consul
    *("pull access denied", "manifest unknown", "no matching manifest", "toomanyrequests", "port is already allocated"),
    *("failed to start daemon", "does not have a leader", "heartbeat to manager", "No cluster leader", "ACL not found"),
    # systemd and the network
    *("Main process exited", "Failed with result", "Failed to start", "Start request repeated too quickly"),
    *("oom-kill", "Watchdog timeout", "Dependency failed", "link is down", "Lost carrier", "Activation: failed"),
    # The kernel
    *("Undervoltage detected", "Under-voltage detected", "Voltage normalised", "over-current", "I/O error"),
    *("mmc0", "mmc1", "mmcblk0", "nvme0", "Timeout waiting for hardware", "USB device", "Out of memory"),
    *("EXT4-fs error", "EXT4-fs warning", "BTRFS error", "BTRFS warning", "FAT-fs", "blocked for more than"),
    "Remounting filesystem read-only",
)
_WORD = re.compile(r"\w+")
_FRAME = re.compile(r'(?m)^  File "(?:.*/)?((?:rpi)?omega/[\w/]+\.py)", line (\d{1,4}), in ')


def known(text: str) -> str:
    """Return the known phrases of a text, with GAP in place of each other part."""
    words = _words(text[:MAX_INPUT])
    parts: list[str] = []
    position = 0
    while position < len(words):
        length, phrase = _longest_phrase(words, position)
        if phrase != GAP or parts[-1:] != [GAP]:
            parts.append(phrase)
        position += length
    return " ".join(parts)


def _longest_phrase(words: tuple[str, ...], start: int) -> tuple[int, str]:
    """Return (number of words, phrase) for the phrase that begins at a word; (1, GAP) if there is none."""
    for phrase_words, phrase in _by_first_word().get(words[start], []):
        if words[start : start + len(phrase_words)] == phrase_words:
            return len(phrase_words), phrase
    return 1, GAP


def traceback_lines(text: str) -> list[str]:
    """Return the frames of a traceback that are in rpiomega's code, and the known phrases of its exceptions."""
    frames = [f"{name}:{line}" for name, line in _FRAME.findall(text) if name in _source_files()]
    exceptions = [known(line) for line in text.splitlines() if not line.startswith((" ", "Traceback"))]
    return [*frames, *(line for line in exceptions if line not in ("", GAP))]


@functools.cache
def state_ids() -> set[str]:
    """Return the IDs of the formula's states, except those that are built from the site's values."""
    texts = [path.read_text(encoding="utf-8") for path in (paths.FORMULA / "salt").rglob("*.sls")]
    return set(re.findall(r"(?m)^([\w.-]+):$", "\n".join(texts)))


def _words(text: str) -> tuple[str, ...]:
    return tuple(_WORD.findall(text.lower()))


@functools.cache
def _by_first_word() -> dict[str, list[tuple[tuple[str, ...], str]]]:
    """Return {word: (words, phrase) for each phrase that begins with it}, the longest phrase first."""
    exceptions = [name for name in vars(builtins) if name.endswith("Error")]
    phrases = {_words(text): text for text in (*_own_phrases(), *map(os.strerror, errno.errorcode), *exceptions)}
    phrases |= {_words(text): text for text in OTHER_PROGRAMS}
    index: dict[str, list[tuple[tuple[str, ...], str]]] = {}
    for words in sorted(phrases, key=len, reverse=True):
        index.setdefault(words[0], []).append((words, phrases[words]))
    return index


def _own_phrases() -> Iterator[str]:
    """Yield the string literals of several words in rpiomega's code; of an f-string, its fixed parts."""
    for path in _source_files().values():
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                text = node.value.strip(" :;,.()")
                if len(text) >= MIN_LENGTH and " " in text and "\n" not in text and len(_words(text)) > 1:
                    yield text


@functools.cache
def _source_files() -> dict[str, Path]:
    """Return rpiomega's Python files by names such as omega/system/files.py."""
    folders = [Path(package.__path__[0]) for package in (omega, rpiomega)]
    folders += [paths.FORMULA / name for name in ("_modules", "_states", "_pillar")]
    return {str(path.relative_to(folder.parent)): path for folder in folders for path in sorted(folder.rglob("*.py"))}
