"""What a backup costs beside plain restic: `python -m tests.bench.backup [--megabytes 922 --files 8153 --rounds 1]`.

Prints Markdown. Runs are the product's own code with the real restic, the store is the stand-in for B2 on this machine;
plain restic has its defaults, the same files and the same store. Compare numbers of one run only. Needs root, Docker's
daemon and twice the size of the set in memory.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import pathlib
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time

import click

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests"), str(ROOT / "tests/modules"), str(ROOT / "_utils")]

import backup_bucket  # noqa: E402
from dockerds import Dockerds  # noqa: E402

from omega.restore import file as restore_file  # noqa: E402
from omega.restore import volume as restore_volume  # noqa: E402
from omega.restore.common import RestoreOptions  # noqa: E402

LARGE = 150  # files that have half of the bytes
VOLUME = "data"
# In a process of its own, as the unit runs it; it prints what the kernel counted.
RUN = """
import json, re, sys
from omega.backup import restic, run, settings
given = json.load(sys.stdin)
dirs, own = settings.BackupDirs(*given["dirs"]), settings.BackupSettings(**given["settings"])
before = int(open("/proc/self/io").read().split("write_bytes: ")[1].split()[0])
report = run.run(dirs, own, restic.Repository(**given["repository"]), synchronised=lambda: None)
written = int(open("/proc/self/io").read().split("write_bytes: ")[1].split()[0]) - before
memory = int(re.search(r"VmHWM:\\s+(\\d+)", open("/proc/self/status").read())[1])
print(json.dumps({**report, "written": written, "python": memory}))
"""


@click.command()
@click.option("--megabytes", default=922, show_default=True, help="Size of the set.")
@click.option("--files", default=8153, show_default=True, help="Number of files; 150 have half of the bytes.")
@click.option("--rounds", default=1, show_default=True, help="How often all is done; medians are printed.")
def main(megabytes: int, files: int, rounds: int) -> None:
    """Measure first and second backup, memory, bytes written, and restores."""
    found = [_round(megabytes, files, number) for number in range(rounds)]
    row = {key: statistics.median(one[key] for one in found) for key in found[0]}
    print(f"{megabytes} MB in {files} files, {rounds} round(s), load {os.getloadavg()[0]:.0f}\n")
    print("| | rpiomega | plain restic | ratio |\n|---|---|---|---|")
    for name in ("first backup, s", "second backup, s", "volume restored, s", "memory of restic, MB"):
        ours, plain = row[name], row[f"plain {name}"]
        print(f"| {name} | {ours:.1f} | {plain:.1f} | {ours / plain:.2f} |")
    for name in ("one file restored, s", "memory of the run's Python, MB", "written without a change, MB"):
        print(f"| {name} | {row[name]:.1f} | | |")


def _round(megabytes: int, files: int, number: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, backup_bucket.service(folder) as (service, board):
        node = backup_bucket.Saved(service, board, pathlib.Path(folder) / "pi1")
        own = shutil.copy(node.repository.program, f"{folder}/restic")  # the path identifies its processes
        node.repository = dataclasses.replace(node.repository, program=own)
        _fill(node.data, megabytes * 10**6, files)
        plain = _Plain(node)
        found = _backups(node, plain, number)
        began = time.monotonic()
        restore_file.restore_file(node.repository, str(node.data / "d0/f0"), RestoreOptions(), None, node.dirs)
        found["one file restored, s"] = time.monotonic() - began
        with Dockerds(["pi1"]) as daemons:
            client = daemons["pi1"].client(timeout=600)
            volume = pathlib.Path(client.volumes.create(VOLUME).attrs["Mountpoint"])
            volume.rmdir()
            shutil.copytree(node.data, volume)
            node.settings = dataclasses.replace(node.settings, docker_url=daemons["pi1"].base_url)
            _run(node)
            shutil.rmtree(volume)
            volume.mkdir()
            began = time.monotonic()
            restore_volume.restore_volume(node.repository, client, VOLUME, RestoreOptions(), node.dirs)
            found["volume restored, s"] = time.monotonic() - began
            assert sum(len(names) for _, _, names in os.walk(volume)) >= files
            client.close()
        found["plain volume restored, s"] = plain.restore(folder)
    return found


def _backups(node: backup_bucket.Saved, plain: _Plain, number: int) -> dict[str, float]:
    """Make the first and the second backup, ours and the plain one in turn; print each as it ends."""
    found: dict[str, float] = {}
    steps = [(node, ""), (plain, "plain ")]
    for name in ("first backup, s", "second backup, s"):
        for which, prefix in reversed(steps) if number % 2 else steps:
            began = time.monotonic()
            with _Peak(node.repository.program) as peak:
                report = _run(node) if which is node else plain.backup()
            found[prefix + name] = time.monotonic() - began
            memory = f"{prefix}memory of restic, MB"
            found[memory] = max(found.get(memory, 0), peak.kilobytes / 1000)
            if which is node:
                found["memory of the run's Python, MB"] = report["python"] / 1000
                found["written without a change, MB"] = report["written"] / 1e6
            click.echo(f"{prefix}{name}: {found[prefix + name]:.1f}, {peak.kilobytes / 1000:.0f} MB", err=True)
    return found


def _fill(folder: pathlib.Path, size: int, files: int) -> None:
    """Write the set: half random bytes, half text that compresses; the same in each run."""
    source = random.Random(1)
    large = min(LARGE, files // 2)
    for number in range(files):
        length = size // 2 // (large if number < large else files - large)
        place = folder / f"d{number % 100}"
        place.mkdir(exist_ok=True)
        half = source.randbytes(length // 2)
        (place / f"f{number}").write_bytes(half + f"line {number} of text\n".encode() * (length // 2 // 16))


class _Peak:
    """The most memory that any process of a program had meanwhile.

    `ru_maxrss` is no use: a child begins with that of the process it was forked from.
    """

    def __init__(self, program: str) -> None:
        self.program, self.kilobytes, self.ended = program, 0, threading.Event()
        self.thread = threading.Thread(target=self._look, daemon=True)

    def __enter__(self) -> _Peak:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        self.thread.join()

    def _look(self) -> None:
        while not self.ended.wait(0.1):
            for process in pathlib.Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError, ValueError, IndexError):
                    if os.readlink(process / "exe") == self.program:
                        text = (process / "status").read_text()
                        self.kilobytes = max(self.kilobytes, int(text.split("VmHWM:")[1].split()[0]))


def _run(node: backup_bucket.Saved) -> dict:
    dirs = [node.dirs.settings, node.dirs.state, node.dirs.run]
    repository = vars(node.repository)
    given = json.dumps({"dirs": dirs, "settings": vars(node.settings), "repository": repository})
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "_utils")}
    done = subprocess.run([sys.executable, "-c", RUN], input=given, capture_output=True, text=True, env=environment)
    if done.returncode:
        raise SystemExit(done.stderr)
    report = json.loads(done.stdout)
    assert report["ok"], report["message"]
    return report


class _Plain:
    """restic as its manual shows it: no options but the repository, its secrets and a cache."""

    def __init__(self, node: backup_bucket.Saved) -> None:
        self.program, self.source = node.repository.program, node.data
        self.environment = {
            **os.environ,
            "RESTIC_REPOSITORY": f"{node.repository.url}/plain",
            "RESTIC_PASSWORD_FILE": node.repository.password_file,
            "RESTIC_CACHE_DIR": str(node.root / "cache-plain"),
            "AWS_SHARED_CREDENTIALS_FILE": node.repository.aws_file,
            "AWS_DEFAULT_REGION": node.repository.region,
        }
        self._do("init")

    def _do(self, *arguments: str) -> None:
        subprocess.run(
            [self.program, "--quiet", *arguments], env=self.environment, check=True, stdout=subprocess.DEVNULL
        )

    def backup(self) -> dict:
        self._do("backup", str(self.source))
        return {}

    def restore(self, folder: str) -> float:
        began = time.monotonic()
        self._do("restore", "latest", "--target", f"{folder}/plain")
        return time.monotonic() - began


if __name__ == "__main__":
    main()
