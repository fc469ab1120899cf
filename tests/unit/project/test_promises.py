"""Each sentence of the README's promises is in tests/promises.yaml, with tests that exist."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[3]
PROMISES = yaml.safe_load((ROOT / "tests/promises.yaml").read_text())


def readme_sentences():
    """Return the sentences of the numbered promises, without links and emphasis."""
    section = re.search(r"^## \w+ promises\n(.*?)^## ", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)[1]
    items = re.findall(r"^\d+\. (.*(?:\n+ +.*)*)", section, re.MULTILINE)
    text = " ".join(" ".join(items).split())
    plain = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", text).replace("*", "")
    return re.split(r"(?<=[.!?]) ", plain)


def exists(test):
    """Return whether a node ID of pytest, or `fault:ID`, names a test."""
    if test.startswith("fault:"):
        rows = yaml.safe_load((ROOT / "tests/faults/faults.yaml").read_text())["faults"]
        return test.removeprefix("fault:") in {row["id"] for row in rows}
    path, name = test.split("::")
    return (ROOT / path).is_file() and f"\ndef {name}(" in (ROOT / path).read_text()


def test_the_sentences_are_those_of_the_readme():
    assert [promise["sentence"] for promise in PROMISES] == readme_sentences()


def test_each_sentence_has_tests_that_exist():
    assert [promise["sentence"] for promise in PROMISES if not promise["tests"]] == []
    assert [test for promise in PROMISES for test in promise["tests"] if not exists(test)] == []
