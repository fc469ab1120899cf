"""The recovery kit as people type it."""

import re

import pytest

from rpiomega.backup import kit
from rpiomega.errors import Refused

KIT = {
    "cluster": "home",
    "disk": "pi@192.168.1.10:/mnt/USB",
    "bucket": "Home-Backups",
    "endpoint": "https://s3.example.com",
    "region": "sample-1",
    "key_id": "SAMPLEKEYID",
    "key": "Not/A+RealKey",
    "recovery": " ".join(["abandon"] * 11 + ["about"]),
    "master": "pi1",
    "nodes": ["pi1", "pi2"],
}
PAGE = kit.render_page(KIT, 0, "install")
LINES = re.search(r"(?ms)^cluster:.*^check: \w+\n", PAGE)[0]
FORMS = {
    "byte-order mark": lambda text: f"\ufeff{text}",
    "Windows": lambda text: text.replace("\n", "\r\n"),
    "capitals": lambda text: re.sub(r"(?m)^[a-z ]+:", lambda match: match[0].title(), text),
    "capital names": lambda text: text.replace("pi1", "Pi1").replace("abandon", "Abandon"),
    "indented": lambda text: re.sub(r"(?m)^", "  \t", text),
    "space before the colon": lambda text: re.sub(r"(?m)^([a-z ]+):", "\\1\u00a0:", text),
    "no space": lambda text: re.sub(r": +", ":", text),
    "underscore": lambda text: text.replace("key id:", "key_id:"),
    "commas": lambda text: text.replace("pi1 pi2", "pi1, pi2").replace("abandon ", "abandon, "),
    "bare numbers": lambda text: text.replace("abandon about", "11 abandon 12 about"),
    "hyphens and quotes": lambda text: text.replace("abandon about", '"abandon-about"'),
    "numbered words": lambda text: text.replace("abandon about", "11. abandon 12. about"),
    "wrapped phrase": lambda text: text.replace("abandon about", "\n  abandon\nabout"),
    "key in groups": lambda text: text.replace("Not/A+RealKey", "Not/ A+Re alKey"),
    "empty lines and a comment": lambda text: "# from the drawer\n" + text.replace("\n", "\n\n"),
}


@pytest.mark.parametrize("text", [LINES, PAGE], ids=["lines", "page"])
@pytest.mark.parametrize("form", FORMS)
def test_a_typed_form_gives_the_same_kit_and_keeps_its_checksum(form, text):
    assert kit.parse(FORMS[form](text)) == KIT
    with pytest.raises(Refused) as error:
        kit.parse(FORMS[form](text.replace("Home-Backups", "Home-Backup")))
    assert error.value.kind == "checksum"
    assert "bucket" in error.value.hint


@pytest.mark.parametrize(
    ("old", "new", "kind", "line"),
    [
        ("check:", "chek:", "unknown_line", 12),
        ("key:  ", "key  ", "unknown_line", 7),
        ("master:", "master", "unknown_line", 9),
        ("nodes:", "master:", "repeated_line", 10),
    ],
)
def test_a_line_that_is_not_understood_is_named_but_not_quoted(old, new, kind, line):
    with pytest.raises(Refused) as error:
        kit.parse(LINES.replace(old, new))
    assert error.value.kind == kind
    assert f"line {line} " in error.value.message
    assert KIT["key"] not in str(error.value)


def test_an_empty_check_line_does_not_switch_the_checksum_off():
    with pytest.raises(Refused) as error:
        kit.parse(re.sub(r"check: \w+", "check:", LINES))
    assert error.value.kind == "checksum"
