"""
Check that the settings of a drop-in file are in effect, by asking the program that reads them.

Another file may set the same key and take precedence. KINDS lists the supported programs. Standard library only: also
used on blank boards.
"""

from __future__ import annotations

import glob
import os
import re
import tempfile
from dataclasses import dataclass

from omega.system import job, process, systemctl
from omega.system.errors import Failure

# List settings accumulate across files; an empty value resets the list (systemd.syntax(7)).
_LISTS = {"NTP", "DNS", "Domains", "Wants", "After", "RequiresMountsFor", "AssertPathIsMountPoint"}
_APT_NAME = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9_.-]*")
_NO_FILES = 'Dir::Etc::parts "/nonexistent";\nDir::Etc::main "/nonexistent";\n'

TIMEOUT = 60  # seconds


@dataclass(frozen=True)
class OverriddenSetting:
    """A setting that is not in effect: `key` is `value` instead of `ours`. `file` overrides it ("" if unknown)."""

    key: str
    ours: str
    value: str
    file: str

    def message(self, path: str) -> str:
        """Return the error message. `path` is rpiomega's drop-in."""
        set_by = f"{self.file} sets it" if self.file else "no file sets it"
        return f"{self.key} of {path} is not in force: it is {self.value or 'unset'} instead of {self.ours} ({set_by})"

    def hint(self, path: str) -> str:
        """Return the next step for the user."""
        if not self.file:
            return f"check that the program reads {path}"
        return f"remove {self.key} from {self.file}{', or move that file away' if '.d/' in self.file else ''}"


def overrides(path: str, root: str = "/") -> list[OverriddenSetting]:
    """
    Return the settings of a drop-in that are not in effect.

    :param path: the drop-in's absolute path; the result is empty if it does not exist or matches no entry of KINDS
    :param root: the board's root directory
    :raises Failure: the program cannot be run, or cannot read its configuration
    """
    for pattern, check in KINDS:
        match = re.search(pattern, path)
        if match and os.path.exists(_in_root(root, path)):
            return check(path, match, root)
    return []


def _in_root(root: str, path: str) -> str:
    return path if root == "/" else os.path.join(root, path.lstrip("/"))


def _read(root: str, path: str) -> str:
    with open(_in_root(root, path), encoding="utf-8", errors="replace") as handle:
        return handle.read()


# -- systemd's configuration files and units ---------------------------------------------------------------


def settings(text: str) -> list[tuple[str, str]]:
    """Return ("Section.Key", value) of each assignment in order, by systemd.syntax(7)."""
    assignments = []
    section = ""
    for line in re.sub(r"\\\n[ \t]*(?:[#;][^\n]*\n[ \t]*)*", " ", text).splitlines():
        line = line.strip()
        if line.startswith("[") and line.endswith("]"):
            section = line[1:-1]
        elif line[:1] not in ("", "#", ";") and "=" in line:
            key, _, value = line.partition("=")
            assignments.append((f"{section}.{key.strip()}", value.strip()))
    return assignments


def _systemd_file(path: str, match: re.Match[str], root: str) -> list[OverriddenSetting]:
    """Check a file that `systemd-analyze cat-config` can resolve."""
    where = [] if root == "/" else [f"--root={root}"]
    return _systemd(path, match[1], root, _output("systemd-analyze", *where, "cat-config", match[1]))


def _systemd_unit(path: str, match: re.Match[str], root: str) -> list[OverriddenSetting]:
    if root != "/" or not systemctl.is_booted():
        return []  # `systemctl cat` asks the running systemd
    return _systemd(path, match[1], root, _checked(systemctl.query("cat", "--no-pager", match[1])))


def _systemd(path: str, target: str, root: str, output: str) -> list[OverriddenSetting]:
    # The output has a heading for each file, in load order. A comment inside a file may look like a heading.
    name = re.escape(os.path.basename(target))
    parts = re.split(rf"^# (/\S*/(?:{name}|[^/\s]+\.d/[^/\s]+\.conf))$", output, flags=re.MULTILINE)
    cut = len(root) if root != "/" else 0
    parsed = [(file[cut:], settings(text)) for file, text in zip(parts[1::2], parts[2::2])]
    expected = dict(settings(_read(root, path)))
    return [item for key, value in expected.items() for item in _check_setting(path, key, value, parsed)]


def _check_setting(
    path: str, key: str, value: str, parsed: list[tuple[str, list[tuple[str, str]]]]
) -> list[OverriddenSetting]:
    name = key.partition(".")[2]
    effective = list[str]()
    set_by = ""
    for file, assigned in parsed:
        for other, new in assigned:
            if other != key:
                continue
            if not new:  # an empty assignment resets the setting
                effective = []
            elif name in _LISTS:
                effective.append(new)
            else:
                effective = [new]
            if name not in _LISTS or file != path:
                set_by = file
    last = effective[-1] if effective else ""
    in_effect = value in effective if name in _LISTS else value == last
    if in_effect:
        return []
    # `set_by` is the last file that sets the key; for a list, the last file other than the drop-in.
    return [OverriddenSetting(name, value, " ".join(effective), set_by if set_by != path else "")]


# -- apt ---------------------------------------------------------------------------------------------------


def _apt(path: str, match: re.Match[str], root: str) -> list[OverriddenSetting]:
    """
    Check with apt's own parser: first all files together, then each separately to find the override (apt.conf(5)).
    """
    base = f'Dir "{root}";\n' if root != "/" else ""
    effective = _apt_dump(base)
    empty = _apt_dump(_NO_FILES)

    def of_file(file: str) -> list[tuple[str, str]]:
        return [item for item in _apt_dump(_NO_FILES, _in_root(root, file)) if item not in empty and item[1]]

    expected = of_file(path)
    result = []
    for key, value in expected:
        if (key, value) not in effective:
            other_files = [file for file in _apt_files(root) if file != path]
            if key.endswith("::"):  # a list: files add to it, unless one clears it
                others = [file for file in other_files if "#clear" in _read(root, file)]
            else:
                others = [file for file in other_files if key in {name for name, _ in of_file(file)}]
            actual = [setting for name, setting in effective if name == key]
            result.append(OverriddenSetting(key, value, " ".join(actual), others[-1] if others else ""))
    return result


def _apt_dump(config: str, file: str = "") -> list[tuple[str, str]]:
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as handle:
        handle.write(config)
        handle.flush()
        options = ["-c", file] if file else []
        output = _output("apt-config", *options, "dump", APT_CONFIG=handle.name)
    pairs = re.findall(r'^(\S+) "(.*)";$', output, re.MULTILINE)
    return [(key, value) for key, value in pairs if not key.startswith("CommandLine")]


def _apt_files(root: str) -> list[str]:
    folder = _in_root(root, "/etc/apt/apt.conf.d")
    names = sorted(os.listdir(folder)) if os.path.isdir(folder) else []
    read = [name for name in names if _APT_NAME.fullmatch(name) and os.path.splitext(name)[1] in ("", ".conf")]
    files = [f"/etc/apt/apt.conf.d/{name}" for name in read]
    return [*files, "/etc/apt/apt.conf"] if os.path.exists(_in_root(root, "/etc/apt/apt.conf")) else files


# -- chrony ------------------------------------------------------------------------------------------------


def _chrony(path: str, match: re.Match[str], root: str) -> list[OverriddenSetting]:
    """Check that chrony.conf includes the drop-in's directory (chrony.conf(5), sourcedir)."""
    folder = os.path.dirname(path)
    main = "/etc/chrony/chrony.conf"
    files = [_in_root(root, main), *sorted(glob.glob(_in_root(root, "/etc/chrony/conf.d/*.conf")))]
    # Directives are case-insensitive and may be indented.
    words = [line.split() for file in files if os.path.exists(file) for line in _read("/", file).splitlines()]
    named = any(word[:1] and word[0].lower() == "sourcedir" and folder in word[1:] for word in words)
    return [] if named else [OverriddenSetting(f"sourcedir {folder}", "set", "", main)]


def _output(*command: str, **variables: str) -> str:
    return _checked(process.run(command, TIMEOUT, env={**job.environment(), **variables}))


def _checked(result: process.Result) -> str:
    if result.returncode:
        raise Failure(result.error)
    return result.stdout


# (pattern of the drop-in's path, check).
KINDS = (
    (r"^/etc/(systemd/(?:journald|timesyncd|resolved)\.conf)\.d/[^/]+\.conf$", _systemd_file),
    (r"^/etc/(systemd/zram-generator\.conf)$", _systemd_file),
    (r"^/etc/systemd/system/([^/]+)\.d/[^/]+\.conf$", _systemd_unit),
    (r"^/etc/systemd/system/([^/]+\.(?:service|timer))$", _systemd_unit),
    (r"^/etc/apt/apt\.conf\.d/[^/]+$", _apt),
    (r"^/etc/chrony/sources\.d/[^/]+\.sources$", _chrony),
)
