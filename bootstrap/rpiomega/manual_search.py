"""Full-text search in the manual, with SQLite's FTS5 (sqlite.org/fts5.html). The index is built for each search."""

from __future__ import annotations

import contextlib
import re
import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from omega.system.errors import Failure
from rpiomega import manual

MAX_RESULTS = 5
MAX_PER_TOPIC = 3
# An owner wants a guide before a reference, and that before the background.
FOLDER_WEIGHTS = {"how-to": 1.0, "docs": 0.85, "reference": 0.65, "explanation": 0.55, "learn": 0.4}
FILLER_WORD = re.compile("a|an|and|are|can|do|does|for|from|how|i|in|is|it|me|my|of|on|so|the|to|what|where|why|with")
# What owners type -> the manual's words for it.
SYNONYMS = {
    "wifi": ["wi-fi"],
    "wlan": ["wi-fi"],
    "sd": ["card"],
    "sdcard": ["card"],
    "microsd": ["card"],
    **dict.fromkeys(["ssl", "tls", "https", "cert", "certificate"], ["certificate", "own domain", "trust the ca"]),
    "letsencrypt": ["let's encrypt"],
    "ram": ["memory"],
    "oom": ["out of memory"],
    "postgres": ["postgresql"],
    "environment": ["env"],
    "variables": ["env"],
    "timezone": ["time zone"],
    "email": ["receivers"],
    "space": ["full"],
    "mysql": ["mariadb"],
    "db": ["database"],
    "vpn": ["wireguard", "tailscale"],
    "ip": ["address"],
    "drive": ["disk"],
    "hdd": ["disk"],
    "ssd": ["disk"],
    "samba": ["smb", "nas"],
    "nfs": ["nas"],
    "notification": ["alert"],
    "notifications": ["alert"],
    "hot": ["temperature"],
    "cron": ["scheduled job"],
    "forgot": ["lost"],
    **dict.fromkeys(["photos", "films", "movies", "music"], ["library", "media"]),
    "delete": ["remove"],
    "undo": ["roll back"],
    "downgrade": ["roll back"],
    "pihole": ["pi-hole"],
    "homeassistant": ["home assistant"],
}
_LINK_FENCE_OR_RULE = re.compile(r" \(`rpiomega help [^`]*`\)|\(https?:[^)]*\)|^ *```\w*|^\|[-| ]+\|$", re.MULTILINE)
# bm25 is negative, and lowest for the best. It alone would rank a short mention beside a section of that name.
_QUERY = """
    SELECT topic, anchor, heading, snippet(sections, 5, '', '', '...', 16) FROM sections WHERE sections MATCH :terms
    ORDER BY bm25(sections, 0, 0, 0, 2, 12, 1) * weight * (
        CASE WHEN rowid IN (SELECT rowid FROM sections WHERE heading MATCH :terms) THEN 1.4 ELSE 1 END
    )
"""


@dataclass(frozen=True)
class Match:
    """A section, with an `excerpt` around the words. `section` is its anchor; "" for the beginning of the topic."""

    topic: str
    section: str
    heading: str
    excerpt: str


def search(text: str) -> list[Match]:
    """Return the best sections that have all the words of a text; if there are none, those that have some.

    Words with a hyphen count as a phrase, unless no section has that phrase.

    :raises Failure: this Python's SQLite lacks FTS5
    """
    terms = _terms(text)
    parts = _terms(text.replace("-", " "))
    if not parts:
        return []
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        _build_index(database)
        for query in (" AND ".join(terms), " AND ".join(parts), " OR ".join(parts)):
            if rows := database.execute(_QUERY, {"terms": query}).fetchall():
                return _best([Match(*row) for row in rows])
    return []


def _terms(text: str) -> list[str]:
    words = re.findall(r"\w[\w.'-]*", text.lower())
    return [_term(word) for word in words if not FILLER_WORD.fullmatch(word)]


def _term(word: str) -> str:
    phrases = [f'"{phrase}"' for phrase in (word, *SYNONYMS.get(word, []))]
    return f"({' OR '.join(phrases)})"


def _build_index(database: sqlite3.Connection) -> None:
    columns = "topic UNINDEXED, anchor UNINDEXED, weight UNINDEXED, title, heading, body"
    try:
        database.execute(f"CREATE VIRTUAL TABLE sections USING fts5({columns}, tokenize=porter)")
    except sqlite3.OperationalError as error:
        raise Failure(f"this Python cannot search: {error}", "`rpiomega help` lists the topics") from None
    database.executemany("INSERT INTO sections VALUES (?, ?, ?, ?, ?, ?)", _rows())


def _rows() -> Iterator[tuple[str, str, float, str, str, str]]:
    for topic, path in manual.topics().items():
        parts = manual.parts(topic)
        title = f"{topic} {parts[0].heading}"
        for part in parts:
            yield topic, part.anchor, FOLDER_WEIGHTS[path.parent.name], title, part.heading, _plain(part.text)


def _plain(markdown: str) -> str:
    """Return a text as one line, without markup and without the commands that stand for links."""
    text = _LINK_FENCE_OR_RULE.sub("", markdown)
    return " ".join(re.sub(r"[`*\[\]|]", "", text).split())


def _best(matches: Sequence[Match]) -> list[Match]:
    best: list[Match] = []
    for match in matches:
        if sum(other.topic == match.topic for other in best) < MAX_PER_TOPIC:
            best.append(match)
    return best[:MAX_RESULTS]
