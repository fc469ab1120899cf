"""docs/how-to/backup.md with the real databases: dumped, destroyed, restored, and checked by a drill."""

import pathlib
import re

import backup_site
import database_image
import pytest
import yaml
from backup_site import entry
from dockerds import missing

from omega.backup.restore import drill
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.repository import restic
from omega.system.polling import until

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing())]

daemon, node = backup_site.daemon, backup_site.node

DOCS = pathlib.Path(__file__).resolve().parents[3] / "docs/how-to/backup.md"
ROWS = 900
FILL = "create table notes (id int primary key, text varchar(40)); insert into notes {}"
NUMBERS = f"with recursive n (i) as (select 1 union all select i + 1 from n where i < {ROWS}) select i, 'note' from n"
COUNT = "select count(*) from notes"
# What the official images do at their first start.
STARTS = {
    "postgres": (
        "mkdir -p /run/postgresql && chown postgres /run/postgresql /var/lib/postgresql/data && "
        "su postgres -c 'cd /var/lib/postgresql/data; [ -s PG_VERSION ] || initdb --auth=trust -D .' && "
        "exec su postgres -c 'exec postgres -D /var/lib/postgresql/data'"
    ),
    "mariadb": (
        "mkdir -p /run/mysqld /run/secrets && printf 'secret of the root' >/run/secrets/db_root && "
        " chown mysql /run/mysqld /var/lib/mysql && mariadb-install-db --user=mysql && "
        "exec mariadbd --user=mysql --skip-log-error"
    ),
    "sqlite": "exec sleep 3600",
}
CLIENTS = {
    "postgres": ["psql", "-U", "postgres", "-v", "ON_ERROR_STOP=1", "-At", "-d", "app", "-c"],
    "mariadb": ["mariadb", "-u", "root", "--password=secret of the root", "-N", "app", "-e"],
    "sqlite": ["sqlite3", "-bail", "/data/app.db"],
}
MADE = {
    "postgres": ["createdb", "-U", "postgres", "app"],
    "mariadb": ["mariadb", "-u", "root", "-e", "create database app; set password = password('secret of the root')"],
    "sqlite": ["true"],
}
# Recovers the files, and checks all tables and indexes. Each transaction of pgbench adds one amount to both tables.
CHECK_POSTGRES = """
mkdir -p /run/postgresql && cd /var/lib/postgresql/data && chown postgres /run/postgresql . && rm postmaster.pid
su postgres -c 'pg_ctl start --wait --silent --log=/run/postgresql/log -D .'
pg_amcheck -U postgres --install-missing --heapallindexed app
psql -U postgres -At app -c 'select coalesce(sum(delta), 0) = (select sum(abalance) from pgbench_accounts), count(*)
    from pgbench_history'
"""


def recipes():
    """Return {database: its service} of the stack files in the document, as `docker stack deploy` reads them."""
    found = {}
    for block in re.findall(r"```yaml\n(.*?)```", DOCS.read_text(), re.DOTALL):
        if "rpiomega.backup.dump:" in block:
            for service in yaml.safe_load(block.replace("$$", "$"))["services"].values():
                found[next(name for name in STARTS if name in service["image"])] = service
    return found


@pytest.fixture(scope="module")
def databases(daemon):
    """The tag of the image with all three, on the file's own daemon."""
    client = daemon.client(timeout=600)
    yield database_image.build(client)
    client.close()


class Database:
    """A database in a container with the labels of its recipe, and a table of ROWS rows."""

    def __init__(self, node, name, tag, **changes):
        self.node, self.name, self.tag, self.recipe = node, name, tag, recipes()[name] | changes
        self.volume = node.volume()
        self.place = self.recipe["volumes"][0].partition(":")[2]
        self.start()
        self.do(MADE[name], until_it_runs=True)
        self.ask(FILL.format(NUMBERS))

    def start(self, **labels):
        self.container = self.node.client.containers.run(
            self.tag,
            ["sh", "-c", STARTS[self.name]],
            detach=True,
            network_mode="none",
            init=self.name == "sqlite",  # as the first process, `sleep` ignores SIGTERM
            volumes={self.volume.name: {"bind": self.place, "mode": "rw"}},
            labels={**self.recipe["labels"], **labels},
        )
        self.node.made.insert(0, self.container)

    def do(self, command, until_it_runs=False):
        def tried():
            code, said = self.container.exec_run(command)
            assert until_it_runs or code == 0, said.decode()
            return code == 0 and (said.decode().strip() or "done")

        return until(tried, 120, f"an answer of {self.name}")

    def ask(self, statement):
        return self.do([*CLIENTS[self.name], statement])

    @property
    def group(self):
        return f"volume:{self.volume.name}"


def test_the_dump_of_a_corrupt_database_fails(node, databases):
    """sqlite3 writes what it could read, and ends with code 0."""
    database = Database(node, "sqlite", databases)
    assert node.run(only=[database.group])["ok"]
    path = node.path(database.volume) / "app.db"
    whole = path.read_bytes()
    path.write_bytes(whole[: 3 * 4096] + b"x" * (len(whole) - 3 * 4096))  # the schema and the table's first page stay
    saved = entry(node.run(only=[database.group]), database.group)
    assert not saved["ok"]
    assert "dump" in saved["message"]
    assert len(node.snapshots(f"group={database.group}")) == 1


def test_postgres_passes_its_checks_in_fifty_backups_under_a_writer(node, databases):
    database = Database(node, "postgres", databases, labels={})
    database.do(["pgbench", "-U", "postgres", "--initialize", "app"])
    database.container.exec_run(["pgbench", "-U", "postgres", "--time=3600", "--rate=200", "app"], detach=True)
    copy = node.volume()
    transactions = []
    for _ in range(50):
        saved = entry(node.run(only=[database.group]), database.group)
        assert (saved["ok"], saved["mode"]) == (True, "pause")
        source = f"{saved['snapshot']}:{node.path(database.volume)}"
        restic.run(node.repository, ["restore", source, "--delete", "--target", str(node.path(copy))])
        node.path(copy).chmod(0o700)
        mounts = {copy.name: {"bind": database.place, "mode": "rw"}}
        output = node.client.containers.run(
            databases, ["sh", "-ec", CHECK_POSTGRES], network_mode="none", volumes=mounts, remove=True
        )
        is_balanced, count = output.decode().split()[-1].split("|")
        assert is_balanced == "t"
        transactions.append(int(count))
    assert transactions == sorted(set(transactions))


def test_the_docs_have_a_recipe_for_each_database():
    assert set(recipes()) == set(STARTS)


@pytest.mark.parametrize("name", list(STARTS))
def test_a_recipe_dumps_restores_and_verifies(node, databases, name):
    database = Database(node, name, databases)
    assert database.ask(COUNT) == str(ROWS)
    report = node.run(only=[database.group])
    assert report["ok"], report
    assert entry(report, database.group)["mode"] == "dump"

    proven = drill.Drill(node.repository, node.dirs, node.client, parts=1).run()
    assert proven["ok"], proven
    # Dropped, and damaged: it comes back as it was. The client of an application that stays is no blocker.
    database.ask("drop table notes")
    restore_volume.restore_volume(
        node.repository, node.client, database.volume.name, RestoreOptions(force=True), node.dirs
    )
    assert database.ask(COUNT) == str(ROWS)
    assert node.run(only=[database.group])["ok"]
    # On a new board, where no container exists.
    database.container.remove(force=True)
    database.volume.remove()
    restore_volume.restore_volume(node.repository, node.client, database.volume.name, RestoreOptions(), node.dirs)
    database.start()
    assert database.do([*CLIENTS[name], COUNT], until_it_runs=True) == str(ROWS)
