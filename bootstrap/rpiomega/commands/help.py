"""`rpiomega help`."""

from __future__ import annotations

import sys

import click
from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import CodeBlock, Markdown, TableElement
from rich.segment import Segment
from rich.style import Style
from rich.table import Table

from rpiomega import manual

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


def _complete(context: click.Context, parameter: click.Parameter, typed: str) -> list[str]:
    topic = context.params.get("topic")
    names = list(manual.topics())
    if parameter.name == "section":
        names = list(manual.sections(topic)) if topic in names else []
    return [name for name in names if name.startswith(typed)]


@click.command("help")
@click.argument("topic", default="", shell_complete=_complete)
@click.argument("section", default="", shell_complete=_complete)
@click.pass_context
def show_help(context: click.Context, topic: str, section: str) -> None:
    """Read the documentation.

    Without TOPIC, list the topics. SECTION is a heading in lower case, with hyphens. Without a terminal, print plain
    Markdown. For a command that is not a topic, show its --help.
    """
    root = context.find_root()
    if not topic:
        _list_topics(context.make_formatter())
    elif topic not in manual.topics() and isinstance(root.command, click.Group) and topic in root.command.commands:
        root.command.main([topic, *section.split(), "--help"], root.info_name)
    elif sys.stdout.isatty():
        console = Console(width=min(Console().width, MAX_WIDTH))
        with console.capture() as capture:
            console.print(_Page(manual.page(topic, section), hyperlinks=False), crop=False)
        text = capture.get()
        (click.echo if text.count("\n") < console.height else click.echo_via_pager)(text)
    else:
        click.echo(manual.page(topic, section), nl=False)


def _list_topics(formatter: click.HelpFormatter) -> None:
    formatter.write_usage("rpiomega help", "TOPIC [SECTION]")
    for folder, heading in GROUPS.items():
        topics = [topic for topic, path in manual.topics().items() if path.parent.name == folder]
        with formatter.section(heading):
            formatter.write_dl([(topic, manual.title(topic)) for topic in topics])
    click.echo(formatter.getvalue(), nl=False)
