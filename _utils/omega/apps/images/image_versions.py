"""The version number of the program in an image, such as 1.25.4. It is only shown: digests decide."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from omega.apps.model import image_names

NUMBER = r"[A-Za-z0-9][A-Za-z0-9_.+~-]{0,47}"  # an image is untrusted, and this reaches terminals and phones
OCI_VERSION = "org.opencontainers.image.version"
_VARIABLE_PREFIXES = {"postgres": "PG", "eclipse-mosquitto": "MOSQUITTO"}


def of(image: str, config: dict[str, Any]) -> str:
    """Return the version of an image with this name and `Config`; "" if it has none."""
    tag = image_names.split_tag(image)[1]
    series = re.match(r"v?(\d+\.\d+)", tag)
    for candidate in _candidates(short_name(image), config):
        # Debian's packaging, as in 1:11.4.2+maria~ubu2404 and 17.2-1.pgdg120+1.
        number = re.sub(r"^\d+:|(\+maria|-\d+\.pgdg).*", "", candidate)
        contradicts_tag = series and series[1] not in number
        if re.fullmatch(NUMBER, number) and re.search(r"\d", number) and not contradicts_tag:
            return number
    return tag if series and re.fullmatch(NUMBER, tag) else ""


def _candidates(name: str, config: dict[str, Any]) -> Iterator[str]:
    """Yield the most reliable first. An image inherits the labels and variables of its base, such as NODE_VERSION."""
    labels = config.get("Labels") or {}
    variables = environment(config)
    if linuxserver := re.search(r"version:- (\S+)", labels.get("build_version", "")):
        yield linuxserver[1]
    prefix = _VARIABLE_PREFIXES.get(name, name.upper().replace("-", "_"))
    yield variables.get(f"{prefix}_VERSION", "")

    label = labels.get(OCI_VERSION, "")
    bases = {labels.get(f"org.opencontainers.image.{key}") for key in ("ref.name", "title")} - {name}
    if not ("ubuntu" in bases and re.fullmatch(r"\d\d\.(04|10)", label)):
        yield label
    yield labels.get("org.label-schema.version", "")
    yield variables.get("APP_VERSION", "")
    yield variables.get("VERSION", "")


def environment(config: dict[str, Any]) -> dict[str, str]:
    """Return the variables in the `Config` of an image."""
    entries = [entry.partition("=") for entry in config.get("Env") or ()]
    return {name: value for name, _, value in entries}


def short_name(image: str) -> str:
    """Return the last part of an image's repository, such as nginx."""
    return image_names.split_tag(image)[0].rpartition("/")[2]


def describe(image: str, number: str) -> str:
    """Return "nginx 1.25.4"; without a version number, the tag and the beginning of the digest."""
    return f"{short_name(image)} {number or _short_pin(image)}"


def describe_change(old: str, old_number: str, new: str, new_number: str) -> str:
    """Return "nginx 1.25.4 -> 1.25.5" for two images and their versions."""
    if short_name(old) != short_name(new):
        return f"{describe(old, old_number)} -> {describe(new, new_number)}"
    if old_number and old_number == new_number:
        return f"{describe(old, old_number)} ({_short_pin(old)} -> {_short_pin(new)})"
    return f"{describe(old, old_number)} -> {new_number or _short_pin(new)}"


def _short_pin(image: str) -> str:
    tag = image_names.split_tag(image)[1]
    digest = image.partition("@sha256:")[2]
    return f"{tag}@{digest[:12]}" if digest else tag
