"""A line about what an import changes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Self


class Note(str):
    """
    The full text of a note that has a short form. The summary prints any other text as it is.

    :param topic: what the summary says once for all projects with such a note
    :param subjects: the services, keys or paths that it names or counts for each of them
    """

    __slots__ = ("subjects", "topic")
    topic: str
    subjects: tuple[str, ...]

    def __new__(cls, text: str, topic: str, subjects: Iterable[str] = ()) -> Self:
        note = super().__new__(cls, text)
        note.topic = topic
        note.subjects = tuple(subjects)
        return note
