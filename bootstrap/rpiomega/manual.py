"""The pages of docs/ as the topics of `rpiomega help`."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection
from pathlib import Path

from rpiomega import paths
from rpiomega.errors import BadInput

# A code block matches too, so that its comments are not taken for headings.
_HEADING = re.compile(r"^```.*?^```|^(#+) ([^\n]+)", re.MULTILINE | re.DOTALL)
_LOCAL_LINK = re.compile(r"\[([^][]+)\]\((?!https?:)([^)#]*)#?([^)]*)\)")
_IMAGE_OR_COMMENT = re.compile(r"^(!\[|<!--).*\n+", re.MULTILINE)


def topics() -> dict[str, Path]:
    """Return the file of each topic. A topic is the name of a page without its folder."""
    return {path.stem: path for path in sorted(paths.DOCS.rglob("*.md")) if path.stem != "index"}


def title(topic: str) -> str:
    """Return the first heading of a topic."""
    return page(topic).partition("\n")[0].removeprefix("# ")


def sections(topic: str) -> dict[str, str]:
    """Return the Markdown of each section of a topic, with its subsections, by the anchor of its heading."""
    text = page(topic)
    headings = [match for match in _HEADING.finditer(text) if match[1]][1:]
    result = {}
    for index, heading in enumerate(headings):
        end = next((later.start() for later in headings[index + 1 :] if len(later[1]) <= len(heading[1])), None)
        anchor = re.sub(r"[-\s]+", "-", re.sub(r"[^\w\s-]", "", heading[2]).strip().lower())  # as MkDocs builds it
        result[anchor] = text[heading.start() : end]
    return result


def page(topic: str, section: str = "") -> str:
    """Return the Markdown of a topic or of one section, without images, and with commands in place of local links.

    :raises BadInput: there is no such topic or section
    """
    if section:
        known = sections(topic)
        _require(section, known, f"{topic} has no section", f"rpiomega help {topic}")
        return known[section]
    files = topics()
    _require(topic, files, "there is no topic", "rpiomega help")

    def command(link: re.Match[str]) -> str:
        target = Path(link[2]).stem
        return f"{link[1]} (`rpiomega help {f'{target} {link[3]}'.strip()}`)" if target in files else link[1]

    return _LOCAL_LINK.sub(command, _IMAGE_OR_COMMENT.sub("", files[topic].read_text(encoding="utf-8")))


def _require(word: str, known: Collection[str], cause: str, command: str) -> None:
    if word not in known:
        close = difflib.get_close_matches(word, known, n=1) or [name for name in known if word in name]
        raise BadInput(f"{cause} {word}", f"did you mean `{command} {close[0]}`?" if close else command)
