"""The recovery kit: one page that opens all repositories after the master and the workstation are lost."""

from __future__ import annotations

import io
import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import segno

from omega.backup import backup_kit
from omega.repository import backup_disk, generations, recovery_kit
from omega.repository.backup_disk import DiskLocation
from omega.system import formats
from omega.system.errors import Failure
from omega.system.git import query
from omega.system.process import last_line
from rpiomega import __version__, paths
from rpiomega.backup import phrase
from rpiomega.errors import Refused
from rpiomega.remote.ssh import Remote
from rpiomega.revision import is_checkout

# The keys are backup_kit.FIELDS, without those of a target the site lacks. `nodes` is a list, the rest are strings.
Kit = dict[str, Any]

LABELS = {  # label on the page -> field
    "cluster": "cluster",
    "disk": "disk",
    "bucket": "bucket",
    "endpoint": "endpoint",
    "region": "region",
    "key id": "key_id",
    "key": "key",
    "recovery phrase": "recovery",
    "master": "master",
    "nodes": "nodes",
}
_LINES = {**LABELS, formats.KEY: formats.KEY, "check": "check"}
_FIELDS = {label.replace(" ", ""): field for label, field in _LINES.items()}
_CASE_SENSITIVE = ("disk", "bucket", "endpoint", "region", "key_id", "key")
# How the prose of PAGE begins, above and below the lines.
_PAGE_START = ("rpiomega recovery kit", "anyone with this page")
_PAGE_END = "test the kit now"
PATTERNS = {
    "disk": backup_disk.LOCATION.pattern,
    "endpoint": r"https?://[^\s/@]+/?",
    "bucket": r"[A-Za-z0-9-]{6,63}",
    "region": r"\S+",
}
COMPARE_HINT = "compare it with the printed page"
PAGE = """\
rpiomega recovery kit of cluster {cluster}, {date}

Anyone with this page can read every backup, but cannot delete any. Keep it on paper, away from the boards.

{lines}

Test the kit now, and after each change of keys, nodes or the master:
    rpiomega backup kit --check FILE        (or `-`, and type the lines above)

To restore the cluster you need this page, and a Linux machine with git and Python 3.15 or newer.
1. Install rpiomega:
{install}
    cd rpiomega && python3 -m venv .venv && .venv/bin/pip install . && . .venv/bin/activate
2. Type the lines from `cluster` to `check` above into a file, kit.txt, in a new folder.
3. Prepare blank boards (`rpiomega help boards`) with your SSH key, at the addresses of the lost nodes.
{mount}4. Restore, in the folder of kit.txt. The site file and its files come from the backup; restic is downloaded.
    rpiomega restore cluster --from kit.txt --dry-run    # shows what would be restored
    rpiomega restore cluster --from kit.txt    # all boards are lost
    rpiomega replace {master} --from kit.txt    # only the master is lost

As a last resort, restore by hand on any machine with restic 0.17 or newer (https://restic.net):
{repositories}\
  Then:
    restic --no-lock snapshots                                # the password is the recovery phrase above
    restic --no-lock restore latest --tag group=files --target ./restored
    restic --no-lock restore latest --tag group=volume:NAME --target ./restored    # a volume's files, or its dump
    restic --no-lock restore latest --tag group=salt --target ./restored           # the master's secrets and site file
"""
MOUNT_DISK = """\
   Mount the backup disk at {path} with an entry in /etc/fstab,
   on the board at {host}.
   For another address or path, add --disk ADDRESS:PATH to the commands below.
"""
OPEN_DISK = """\
  From the disk, mounted at {path}, as root:
    export RESTIC_REPOSITORY={folder}/{master}.1     # one for each node; take the highest number
"""
OPEN_BUCKET = """\
  From the bucket:
    export AWS_ACCESS_KEY_ID='{key_id}'  AWS_SECRET_ACCESS_KEY='(the key above)'  AWS_DEFAULT_REGION={region}
    export RESTIC_REPOSITORY=s3:{endpoint}/{bucket}/hosts/{master}     # each node has its own repository
    (after a theft or a lost role, a node continues in a subfolder: hosts/{master}/2, hosts/{master}/2/3, ...)
"""
BUCKET_PAST = """
If an attacker deleted or overwrote backups, download an earlier state (`rpiomega help restore`):
    rpiomega backup past {master} --kit kit.txt --at '2026-05-01 03:00' --into ./repository
"""


def read_from_master(remote: Remote, master: str) -> Kit:
    """Return the kit for the master's current secrets. They pass through no job, event or log.

    :param master: the master's node name
    :raises Refused: ``unreadable``, ``damaged``
    """
    files = "; ".join(f"cat {name}; printf '\\0'" for name in recovery_kit.FILES)
    process = remote.run(remote.as_root(f"cd {backup_kit.FOLDER} || exit; {files}; ls -d nodes/*/key || true"))
    if process.returncode:
        cause = f"cannot read the backup secrets on the master: {last_line(process.stderr)}"
        raise Refused("unreadable", cause, backup_kit.INIT)
    *texts, key_paths = process.stdout.decode(errors="replace").split("\0")
    key_holders = re.findall(r"^nodes/(.+)/key$", key_paths, re.MULTILINE)
    try:
        kit = recovery_kit.from_files(master, dict(zip(recovery_kit.FILES, texts)), key_holders)
    except formats.NewerFormat:
        raise
    except Failure as error:
        hint = f"move a damaged file away, then {backup_kit.INIT}"
        raise Refused("damaged", f"in {backup_kit.FOLDER} on the master, {error.message}", hint) from None
    return kit | {"recovery": phrase.parse(kit["recovery"])}


def read_passwords(remote: Remote, node: str) -> list[str]:
    """Return the passwords of a node's repositories from the master, oldest first. Raise Refused (``damaged``)."""
    path = f"{backup_kit.FOLDER}/{generations.FILE}"
    try:
        record = formats.GENERATIONS.loads(remote.run(remote.as_root(f"cat {path}")).stdout, path)
        return list(record["nodes"][node]["passwords"])
    except (ValueError, KeyError, TypeError):
        raise Refused("damaged", f"{path} on the master has no passwords of {node}", "rpiomega apply") from None


def aws_credentials(kit: Kit) -> str:
    """Return the kit's key as a credentials file for restic's S3 backend."""
    return f"[default]\naws_access_key_id = {kit['key_id']}\naws_secret_access_key = {kit['key']}\n"


def install_instructions(remote: str = "", branch: str = "", checkout: Path = paths.FORMULA) -> str:
    """Return the lines of the page that say how to get rpiomega. URLs in them have no credentials.

    :param remote: the site's `formula.remote`, with its `branch`; empty: the remote and the commit of `checkout`
    """
    has_git = is_checkout(checkout)
    if not (has_git or remote):
        return (
            f"    Get the source of rpiomega {__version__} or newer, as the folder rpiomega.\n"
            "    Keep a copy of it with this page."
        )

    def git(*arguments: str) -> str:
        return query(str(checkout), *arguments) if has_git else ""

    commit = git("rev-parse", "HEAD")
    names = git("remote").split()
    url = remote or (git("remote", "get-url", "origin" if "origin" in names else names[0]) if names else "")
    url = _without_credentials(url)
    version = f"version {__version__}, commit {commit or 'unknown'}"
    if not re.match(r"(?!file:)[^/]+:", url):
        return (
            f"    This checkout ({version}) has no remote on another machine.\n"
            "    Keep a copy with this page: git bundle create rpiomega.bundle HEAD\n"
            "    git clone rpiomega.bundle rpiomega"
        )
    lines = [
        f"    git clone {shlex.quote(url)} rpiomega",
        f"    git -C rpiomega checkout {branch if remote else commit}",
    ]
    if remote:
        lines.append(f"    (this page was written by {version})")
    elif not git("branch", "--remotes", "--contains", "HEAD"):
        lines.append("    (this commit was not pushed when the page was written: push it)")
    return "\n".join(lines)


def render_page(kit: Kit, now: float, install: str = "") -> str:
    """Return the kit as text.

    :param now: seconds since 1970
    :param install: from `install_instructions`; by default those of this checkout
    """
    page = PAGE
    mount = ""
    repositories = ""
    if "disk" in kit:
        disk = DiskLocation.parse(kit["disk"])
        mount = MOUNT_DISK.format(path=disk.path, host=" or ".join(disk.destinations))
        repositories += OPEN_DISK.format(path=disk.path, folder=backup_disk.folder(disk.path, kit["cluster"]), **kit)
    if "bucket" in kit:
        page += BUCKET_PAST
        repositories += OPEN_BUCKET.format(**kit)
    return page.format(
        cluster=kit["cluster"],
        master=kit["master"],
        mount=mount,
        repositories=repositories,
        date=time.strftime("%Y-%m-%d", time.localtime(now)),
        lines=_format_lines(kit),
        install=install or install_instructions(),
    )


def render_qr_code(kit: Kit) -> str:
    """Return the kit as a QR code in SVG. It encodes the lines from `cluster` to `check`."""
    output = io.BytesIO()
    code = segno.make(_format_lines(kit), error="m", micro=False)
    code.save(output, kind="svg", scale=4, title=f"rpiomega kit {kit['cluster']}")
    return output.getvalue().decode()


def parse(text: str) -> Kit:
    """Return the kit in a page, in lines typed from a page, or in the text of a QR code. No error quotes a secret.

    :raises Refused: ``unknown_line``, ``repeated_line``, ``missing_field``, ``invalid_field``, ``checksum``,
        ``newer_format``; see also `phrase.parse`
    """
    kit = _parse_lines(text)
    optional = ["disk"]
    if "disk" in kit and not kit.keys() & set(recovery_kit.BUCKET_FIELDS):
        optional += recovery_kit.BUCKET_FIELDS
    for label, field in LABELS.items():
        if field not in optional and not kit.get(field):
            raise Refused(
                "missing_field", f"the kit has no line `{label}:`", "type all lines from `cluster` to `check`"
            )
    kit["recovery"] = phrase.parse(kit["recovery"])
    for field, pattern in PATTERNS.items():
        if field in kit and not re.fullmatch(pattern, kit[field]):
            raise Refused("invalid_field", f"the kit's {field} is invalid", COMPARE_HINT)
    for name in (kit["master"], *kit["nodes"]):
        if not re.fullmatch(r"[a-z0-9][a-z0-9-]*", name):
            raise Refused("invalid_field", f"{name} is not a valid node name", COMPARE_HINT)
    checksum = kit.pop("check", None)
    if checksum is not None and checksum != _checksum(kit):
        typed = [label for label, field in LABELS.items() if field in kit and field != "recovery"]
        hint = f"a line is missing or mistyped: compare {', '.join(typed)} and check with the printed page"
        raise Refused("checksum", "the kit does not match its line `check:`", hint)
    return kit


def _checksum(kit: Kit) -> str:
    return backup_kit.digest(kit)[:8]


def _without_credentials(url: str) -> str:
    if url.startswith("ssh://"):  # the user name is needed to log in
        url = re.sub(r"^(ssh://[^:/@]*):.*@", r"\1@", url)
    else:
        url = re.sub(r"^(\w[\w+]*://).*@", r"\1", url)
    return url.partition("?")[0]


def _format_lines(kit: Kit) -> str:
    values = kit | {"nodes": " ".join(kit["nodes"])}
    lines = [f"{label + ':':<17}{values[field]}" for label, field in LABELS.items() if field in kit]
    return "\n".join([*lines, f"{formats.KEY}: {formats.RECOVERY_KIT.version}", f"check: {_checksum(kit)}"])


def _parse_lines(text: str) -> Kit:
    """Return the fields of the lines, as people type them. Raise Refused for a line that is not understood."""
    kit: Kit = {}
    unknown = []
    for number, line in _typed_lines(text):
        label, colon, value = line.partition(":")
        field = _FIELDS.get(re.sub(r"[\s_-]", "", label.lower())) if colon else None
        if field:
            value = _normalized(field, value)
            if kit.setdefault(field, value) != value:
                raise Refused("repeated_line", f"line {number} of the kit contradicts an earlier line", COMPARE_HINT)
        elif not colon and list(kit)[-1:] == ["recovery"] and len(kit["recovery"].split()) < phrase.WORDS:
            kit["recovery"] += f" {_normalized('recovery', line)}"
        else:
            unknown.append(number)

    if formats.KEY in kit:
        if not re.fullmatch("[1-9][0-9]{0,8}", kit[formats.KEY]):
            raise Refused("invalid_field", f"the kit's line `{formats.KEY}:` has no number", COMPARE_HINT)
        kit[formats.KEY] = int(kit[formats.KEY])
    kit["nodes"] = kit.get("nodes", "").split()
    kit = formats.RECOVERY_KIT.read(kit, "the recovery kit")  # first, since a newer kit may have other lines
    if unknown:
        hint = f"save it as plain UTF-8 text, and begin each line with one of these and a colon: {', '.join(_LINES)}"
        raise Refused("unknown_line", f"line {unknown[0]} of the kit is not understood", hint)
    return kit


def _typed_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield (number, line), without empty lines, comments, and the prose of a whole page."""
    for number, line in enumerate(text.removeprefix("\ufeff").splitlines(), 1):
        line = line.strip()
        if line.lower().startswith(_PAGE_END):
            return
        if line and not line.lower().startswith(("#", *_PAGE_START)):
            yield number, line


def _normalized(field: str, value: str) -> str:
    if field == "recovery":
        value = re.sub(r"\b[0-9]+\b|\W", " ", value)  # people number the words, which have only letters
    if field in ("recovery", "nodes"):
        return " ".join(re.sub("[,;]", " ", value).split()).lower()
    if field in ("key", "key_id", "check"):
        value = "".join(value.split())  # people type these in groups
    return value.strip() if field in _CASE_SENSITIVE else value.strip().lower()
