"""`rpiomega help`, and shell completion."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from rich.console import Console

from rpiomega import manual
from rpiomega.commands import help as help_command
from rpiomega.commands.cli import main
from rpiomega.site import selection

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"


def run(*arguments):
    return CliRunner().invoke(main, ["help", *arguments])


def test_every_topic_is_listed():
    assert {line.split()[0] for line in run().stdout.splitlines() if line.startswith("  ")} >= set(manual.topics())


def test_a_section_has_its_subsections_and_ends_at_the_next_one():
    page, section = run("restore").stdout, run("restore", "disaster-recovery").stdout
    assert section.startswith("## ") and "\n### " in section and "\n## " not in section
    assert page.partition(section)[2].startswith("## ")
    assert ".md" not in page


@pytest.mark.parametrize(("typed", "meant"), [("bakup", "backup"), ("certficate", "certificate")])
def test_a_typo_gets_a_suggestion(typed, meant):
    result = run(*typed.split())
    assert (result.exit_code, meant in result.stderr) == (2, True)


def found(text):
    """Return the arguments of each command that a search prints."""
    result = run(*text.split())
    assert result.exit_code == 0, result.output
    return [line.split()[2:] for line in result.stdout.splitlines() if line.startswith("rpiomega help ")]


@pytest.mark.parametrize(
    ("typed", "topic"),
    [
        ("postgres", "backup"),
        ("restore a file", "restore"),
        ("sd card", "boards"),
        ("why is it slow?", "troubleshooting"),
        ("disk full", "troubleshooting"),
        ("wifi", "boards"),
        ("ssl", "names"),
        ("vpn", "names"),
        ("ssh key", "access"),
        ("how do I add a node", "nodes"),
        ("undo update", "updates"),
        ("uninstall", "nodes"),
        ("troubleshooting quorum", "troubleshooting"),
    ],
)
def test_a_search_finds_the_guide_and_prints_commands_that_open_pages(typed, topic):
    results = found(typed)
    assert topic in [words[0] for words in results]
    assert all(run(*words).stdout.startswith("#") for words in results)


# Page -> the topics that printed recovery kits and the messages of earlier releases name.
SUBTOPICS = {
    "access": "admins firewall stolen-board",
    "apps": "stacks build files ci site-folder",
    "architecture": "supervisor reliability",
    "backup": "backup-disk backup-databases backup-keys backup-repair try backup-rules first-backup",
    "boards": "network new-router",
    "commands": "verify input-limits",
    "compose": "app-rules",
    "monitoring": "dashboard alert-rules metrics",
    "names": "ingress address public away ingress-rules",
    "nodes": "maintenance upgrade reset",
    "popular-apps": "dns-dhcp computing",
    "replication": "replication-rules failover",
    "restore": "restore-rules disaster-recovery rebuild",
    "salt": "masterless salt-functions",
    "troubleshooting": "setup-errors",
    "updates": "update-rules",
}


@pytest.mark.parametrize(("topic", "typed"), [(page, word) for page in SUBTOPICS for word in SUBTOPICS[page].split()])
def test_a_subtopic_leads_to_its_page(topic, typed):
    assert topic in [words[0] for words in found(typed)]


@pytest.mark.parametrize("typed", ['"', "a OR", "NEAR(x", "let's", "title:x*", "the", "", "é"])
def test_no_text_is_taken_for_the_syntax_of_a_query(typed):
    assert run(typed).exit_code in (0, 2)


def test_a_command_that_is_no_topic_shows_its_options():
    assert run("rebalance").stdout.startswith(CliRunner().invoke(main, ["rebalance", "--help"]).stdout)


def test_a_narrow_terminal_cuts_no_table_cell_and_breaks_no_command():
    console, command = Console(width=40), "echo" + " word" * 20
    with console.capture() as capture:
        console.print(help_command._Page(f"| a | b |\n|--|--|\n| a | {'x' * 60} |\n\n```\n{command}\n```"), crop=False)
    assert (capture.get().count("x"), command in capture.get()) == (60, True)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("rpiomega stat", ["status"]),
        ("rpiomega help troubleshooting quo", ["quorum-lost"]),
        ("rpiomega site use h", ["home"]),
        ("rpiomega status --site h", ["home"]),
        ("rpiomega ssh rpiomega-m", ["rpiomega-master"]),
        ("rpiomega status --site none.sls rpiomega-m", []),
    ],
)
def test_the_shell_completes(tmp_path, line, expected):
    shutil.copy(EXAMPLES / "site-three-nodes.sls", tmp_path / "site.sls")
    selection.register("home", tmp_path / "site.sls", "")
    program = "import sys; sys.argv = ['rpiomega']; from rpiomega.__main__ import main; main()"
    words = {"_RPIOMEGA_COMPLETE": "bash_complete", "COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    done = subprocess.run([sys.executable, "-c", program], env=os.environ | words, capture_output=True, check=True)
    assert (done.stdout.decode().split(), done.stderr) == ([f"plain,{word}" for word in expected], b"")
