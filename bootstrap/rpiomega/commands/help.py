"""`rpiomega help`."""

from __future__ import annotations

import difflib
import sys

import click
from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import CodeBlock, Markdown, TableElement
from rich.segment import Segment
from rich.style import Style
from rich.table import Table

from rpiomega import manual, manual_search
from rpiomega.commands import other_words
from rpiomega.errors import BadInput

MAX_WIDTH = 120  # columns
# Folder in docs/ -> its heading in the list of topics
GROUPS = {
    "docs": "General",
    "learn": "Lessons",
    "how-to": "How-to guides",
    "reference": "Reference",
    "explanation": "Explanation",
}


class _FoldedTable(TableElement):
    """Wraps a word that is wider than its column, such as a path; rich would cut it off."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for table in super().__rich_console__(console, options):
            if isinstance(table, Table):
                for column in table.columns:
                    column.overflow = "fold"
            yield table


class _UnwrappedCode(CodeBlock):
    """Leaves a long line to the terminal, so that a copied command has no line break."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if options.max_width < console.width:  # in a list, which would cut a long line off
            yield self.text
            return
        for line in self.text.plain.splitlines():
            yield from (Segment(line, Style(color="cyan")), Segment.line())


class _Page(Markdown):
    elements = Markdown.elements | {"table_open": _FoldedTable, "fence": _UnwrappedCode}


def _complete(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    words = context.params.get("words") or ()
    names = list(manual.topics())
    if words:
        names = list(manual.sections(words[0])) if words[0] in names and len(words) == 1 else []
    return [name for name in names if name.startswith(typed)]


@click.command("help")
@click.argument("words", nargs=-1, metavar="[TOPIC [SECTION] | WORD...]", shell_complete=_complete)
@click.pass_context
def show_help(context: click.Context, words: tuple[str, ...]) -> None:
    """Read or search the documentation.

    Without TOPIC, list the topics. SECTION is a heading in lower case, with hyphens. Without a terminal, print plain
    Markdown. For any other words, list the sections that have them; for a command, after its --help.
    """
    root = context.find_root()
    if not words:
        _list_topics(context.make_formatter())
    elif _is_page(words):
        _print_page(manual.page(*words))
    elif _is_command(root.command, words):
        root.command.main([*words, "--help"], root.info_name, standalone_mode=False)
        for match in manual_search.search(" ".join(words)):
            click.echo(f"\n{_describe(match)}")
    else:
        _search(words)


def _is_page(words: tuple[str, ...]) -> bool:
    if words[0] not in manual.topics() or len(words) > 2:
        return False
    return len(words) == 1 or words[1] in manual.sections(words[0])


def _is_command(command: click.Command, words: tuple[str, ...]) -> bool:
    for word in words:
        if not isinstance(command, click.Group) or word not in command.commands:
            return False
        command = command.commands[word]
    return True


def _print_page(markdown: str) -> None:
    if not sys.stdout.isatty():
        click.echo(markdown, nl=False)
        return
    console = Console(width=min(Console().width, MAX_WIDTH))
    with console.capture() as capture:
        console.print(_Page(markdown, hyperlinks=False), crop=False)
    text = capture.get()
    (click.echo if text.count("\n") < console.height else click.echo_via_pager)(text)


def _search(words: tuple[str, ...]) -> None:
    """Print the best sections. Raise BadInput if there is none."""
    text = " ".join(words)
    paragraphs = []
    if text in other_words.ALIASES:
        paragraphs.append(f"`rpiomega {text}` is the same as `rpiomega {other_words.ALIASES[text]}`.")
    elif text in other_words.HINTS:
        paragraphs.append(f"There is no command `{text}`: {other_words.HINTS[text]}")
    paragraphs += map(_describe, manual_search.search(text))
    if not paragraphs:
        close = difflib.get_close_matches(text, manual.vocabulary(), n=1, cutoff=0.75)
        hint = f"did you mean `rpiomega help {close[0]}`?" if close else "`rpiomega help` lists the topics"
        raise BadInput(f"the manual has nothing about {text}", hint)
    click.echo("\n\n".join(paragraphs))


def _describe(match: manual_search.Match) -> str:
    command = click.style(f"rpiomega help {match.topic} {match.section}".rstrip(), bold=True)
    summary = f"{match.heading}: {match.excerpt}" if match.excerpt else match.heading
    return f"{command}\n{click.wrap_text(summary, 80, '    ', '    ')}"


def _list_topics(formatter: click.HelpFormatter) -> None:
    formatter.write_usage("rpiomega help", "TOPIC [SECTION], or WORD... to search")
    for folder, heading in GROUPS.items():
        topics = [topic for topic, path in manual.topics().items() if path.parent.name == folder]
        with formatter.section(heading):
            formatter.write_dl([(topic, manual.title(topic)) for topic in topics])
    click.echo(formatter.getvalue(), nl=False)
