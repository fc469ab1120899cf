"""A backup master without SSH: the real board program, with a directory as its root."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import types

import boto3
import botocore.config
from botocore.exceptions import ClientError

from omega.backup import backup_kit
from omega.board import mark
from rpiomega.backup.account import Account
from rpiomega.backup.init import BackupSetup
from rpiomega.remote import agent
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote
from rpiomega.site import load

ROOT = pathlib.Path(__file__).resolve().parents[2]
SAVE = """
import json, os, sys
from omega.backup import groups; from omega.backup import save; from omega.backup import settings
from omega.repository import restic
from omega.backup.progress import Progress
given = json.loads(sys.argv[1])
root, cluster, node = (given.pop(name) for name in ("root", "cluster", "node"))
dirs = settings.BackupDirs(*(f"{root}/{name}" for name in ("etc", "var", "run")))
dirs.create()
own = settings.BackupSettings(node=node, cluster=cluster, master=True)
context = save.RunContext("1", own, dirs, Progress(dirs.progress))
paths = tuple(path for path in groups.MASTER_PATHS if os.path.exists(path))
group = groups.BackupGroup("salt", "hot", paths, exclude=groups.ALWAYS_EXCLUDED)
print(json.dumps(*save.save_group(context, group, [save.Target(restic.Repository(**given))]).values()))
"""
SHIM = """
import json, os, subprocess, sys
root = sys.argv[1]
program = os.path.join(root, "node.pyz")
# Its standard input stays open: the end of it would cancel the job.
running = subprocess.Popen([sys.executable, "-I", program], stdin=subprocess.PIPE)
job = json.loads(sys.stdin.buffer.readline())
line = json.dumps({**job, "root": root, "stay": False}) + "\\n"
running.stdin.write(line.encode())
running.stdin.flush()
sys.exit(running.wait())
"""


class Board:
    """A fake `rpiomega.remote.ssh.Remote` with `root` as /. `fail`: the error that the next job raises."""

    as_root = staticmethod(Remote.as_root)
    is_worker = False
    at = "the master"

    def __init__(self, root):
        self.root, self.fail, self.jobs = root, None, 0
        self.pool = types.SimpleNamespace(stop=types.SimpleNamespace(is_set=lambda: False), persistent_folder=None)
        (root / "etc/rpiomega/secrets").mkdir(mode=0o700, parents=True)
        (root / mark.PATH[1:]).write_text(mark.text("omega", "pi1"))

    def start(self, script, read_only=False):
        self.jobs += 1
        (self.root / "node.pyz").write_bytes(agent.zipapp())
        command = [sys.executable, "-c", SHIM, str(self.root)]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def resume(self, read_only=False):
        return None

    def ended(self, process):
        process.stdin.close()

    def run(self, script, stdin=None, timeout=60):
        script = script.replace(backup_kit.FOLDER, str(self.folder))
        return subprocess.run(["sh", "-c", script], input=stdin, capture_output=True, timeout=timeout, check=False)

    @property
    def folder(self):
        return pathlib.Path(f"{self.root}{backup_kit.FOLDER}")

    def key(self, name):
        """Return key ID and key of a file below secrets/backup."""
        found = backup_kit.key_file((self.folder / name).read_text())
        return found["key_id"], found["key"]

    def bucket(self):
        return json.loads((self.folder / "bucket.json").read_text())


def save_salt_group(board, repository, scratch, cluster="omega", node="pi1"):
    """Save the group as a run does, in a process for which the board's folder is /etc and /srv."""
    given = {"root": str(scratch), "cluster": cluster, "node": node, **vars(repository)}
    own = board.root
    mounts = f"mount -t overlay -o lowerdir={own}/etc:/etc none /etc && mount --bind {own}/srv /srv"
    command = ["unshare", "--mount", "sh", "-c", f'{mounts} && exec "$@"', "sh", sys.executable, "-c", SAVE]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "_utils")}
    done = subprocess.run(
        [*command, json.dumps(given)], env=environment, capture_output=True, text=True, check=False, timeout=120
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["snapshot"]


def text(service, names=("pi1", "pi2"), cluster="omega", **backup):
    """Return a site file's text."""
    nodes = {name: {"address": f"192.168.9.{number}"} for number, name in enumerate(names, 10)}
    nodes[names[0]]["roles"] = ["master", "manager"]
    backup = {"bucket": "omega-backup", **backup}
    content = {"cluster": cluster, "nodes": nodes, "backup": backup, "b2": {"endpoint": service.url}}
    return json.dumps({"rpiomega": content})


def site(service, **given):
    with tempfile.TemporaryDirectory() as folder:
        path = pathlib.Path(folder, "site.sls")
        path.write_text(text(service, **given))
        return load(path)


def init(service, board, lines=None, key=None, **given):
    """Run `init` as the command does; return whether anything changed. Other keywords go to BackupSetup or the site."""
    options = {name: given.pop(name) for name in ("dry_run", "rotate", "rotate_all", "change_bucket") if name in given}
    say = ([] if lines is None else lines).append
    account = Account(*(key or (service.key_id, service.key)), endpoint=service.url)
    return BackupSetup(site(service, **given), account, Node(board), say, **options).run()


def client(service, key_id, key):
    """Return boto3's S3 client, as an independent check of the S3 API."""
    config = botocore.config.Config(
        signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}
    )
    return boto3.client(
        "s3", endpoint_url=service.url, aws_access_key_id=key_id, aws_secret_access_key=key,
        region_name="us-west-004", config=config,
    )  # fmt: skip


def refusal(call, **arguments):
    """Return status and code of the error that a call of boto3 raises."""
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]
    return None
