"""A hook of MkDocs for links from a page to the source code, which the built site does not contain.

In GitHub's workflow such a link leads to the repository; elsewhere it becomes its text. A missing file is a warning.
"""

import logging
import os
import re
from pathlib import Path

log = logging.getLogger("mkdocs.hooks.code_links")
ROOT = Path(__file__).parents[1]
LINK = re.compile(r"\[([^][]+)\]\(\.\./\.\./([^)]+)\)")


def on_page_markdown(markdown, page, **_):
    """Return a page's Markdown without the links that leave docs/."""

    def replace(link):
        text, path = link.groups()
        if not (ROOT / path).exists():
            log.warning("%s links to %s, which does not exist", page.file.src_uri, path)
        if repository := os.environ.get("GITHUB_REPOSITORY"):
            return f"[{text}](https://github.com/{repository}/blob/HEAD/{path})"
        return f"`{text}`"

    return LINK.sub(replace, markdown)
