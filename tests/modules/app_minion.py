"""A stand-in for a minion on a node of `app_site`: runs one function of _modules/app.py, without Salt.

The job is a line of JSON on standard input. Each job that the function publishes, and then its result, is a line on
standard output. The journey runs the same functions through real Salt.
"""

import json
import os
import runpy
import subprocess
import sys
import types
from typing import Any

from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.records.placement_history import AppBackup
from omega.backup.restore import calls

BACKUP = "/var/lib/backup"  # a copy of an app's folder on pi1 stands in for its backup


class CommandExecutionError(Exception):
    pass


class Minions:
    def start(self, name, function):
        self.call(name, function)

    def call(self, name, function):
        print(json.dumps({"node": name, "function": function}), flush=True)
        return json.loads(input())


def find_backup(app: str, at: float, source: str):
    backup = AppBackup("pi1", "pi1", "disk", os.path.getmtime(BACKUP), [BACKUP], 1, [])
    return calls.FoundBackups([backup], calls.BackupContents("", [Tree(naming.folder_of(app))]))


def stage_backup(version: Any, snapshots: Any, trees: Any, places: Any, libraries: Any):
    (place,) = places.values()
    subprocess.run(["cp", "-aT", BACKUP, place], check=True)


def main():
    job = json.loads(input())
    exceptions = types.SimpleNamespace(CommandExecutionError=CommandExecutionError, SaltException=CommandExecutionError)
    compiler = types.SimpleNamespace(compile_pillar=lambda: job["pillar"])
    sys.modules["salt.exceptions"] = exceptions
    sys.modules["salt.pillar"] = types.SimpleNamespace(get_pillar=lambda *args, **kwargs: compiler)
    sys.modules["omega.master.upgrade.minions"] = types.SimpleNamespace(UpgradeMinions=Minions)
    context = {"retcode": 0}
    # As on a real minion, this pillar is older than the edit that has enabled the backups.
    old_pillar = {"rpiomega": {**job["pillar"]["rpiomega"], "backup": {}}}
    dunders = {"__opts__": {"id": job["id"]}, "__grains__": {}, "__pillar__": old_pillar, "__context__": context}
    if job["function"] == "serve":  # the master needs the real signatures
        calls.find_app_backups = find_backup
        calls.stage = stage_backup
    module = runpy.run_path(os.path.join(os.path.dirname(__file__), "app.py"), dunders)
    try:
        result = module[job["function"]](*job["args"], **job["kwargs"])
    except CommandExecutionError as error:
        result = str(error)
        context["retcode"] = 1
    print(json.dumps({"return": result, **context}))


if __name__ == "__main__":
    main()
