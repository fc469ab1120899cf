"""For each stored format: how the product's own code writes an example, and what every release must read in it.

`write` may follow the code. The assertions of `check` are the promise: they hold for all samples, old and new.
Both run in an empty directory, which `redirect` puts in the place of a node's. No value here is a real secret.
"""

import base64
import dataclasses
import hashlib
import json
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from omega.agent.board import Board
from omega.apps.data import aside
from omega.apps.data import store as checkpoints
from omega.apps.data.model import Checkpoint
from omega.apps.images import built_registry
from omega.apps.migrate import originals
from omega.apps.migrate.answers import PortAnswer
from omega.apps.model.state import JOB_FAILED, JobResult
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion, Forward, Port, ProjectFile, WebPort
from omega.apps.records import history, placement_history, record_store, source_store, update_journal
from omega.apps.records.proxied import ProxiedUrl
from omega.apps.records.update_notices import Notice
from omega.apps.run import journal, runtime
from omega.backup import disk_retention, inventory, repositories, save, state
from omega.backup.facts import BackupContainer, Volume
from omega.backup.master_restore import MasterFile
from omega.backup.restore import fetch, replacement
from omega.backup.settings import BackupDirs
from omega.board.docker import settings as docker_settings
from omega.board.network import wireguard
from omega.board.salt import eviction
from omega.cluster.consul.client import KeyValueEntry
from omega.cluster.secrets.store import Store
from omega.cluster.swarm import maintenance
from omega.cluster.swarm import record as swarm_record
from omega.master.upgrade import journal as upgrade_journal
from omega.replication import memory, protocol
from omega.replication import records as replica_records
from omega.repository import backup_requests, manifest, recovery_kit
from omega.repository.generations import GenerationRecord
from omega.repository.restic import Repository
from omega.stacks import commits
from omega.system import files, layout
from rpiomega.apps.deploy import stored_sources
from rpiomega.apps.project.sources import SourceFile
from rpiomega.backup import init, kit
from rpiomega.backup.archive import content
from rpiomega.site import load, pending, selection, template

NOW = 1_800_000_000.0
SECRETS = "secrets"
DIRS = BackupDirs("backup-config", "backup-state", "backup-run")
PHRASE = "abandon " * 11 + "about"  # the first test vector of BIP 39
IMAGE = "nginx:1.27@sha256:" + "a" * 64
VERSION = AppVersion(
    {
        "name": "blog",
        "services": {"web": {"image": IMAGE, "environment": {"PRICE": "$5"}, "labels": {}, "volumes": []}},
        "volumes": {},
        "networks": {},
    },
    files={"/srv/rpiomega-data/blog/nginx.conf": ProjectFile("always", "f00d")},
    forwards=[Forward("web", 80)],
    disks={"/mnt/usb/photos": "/mnt/usb"},
    replicate="auto",
    address="192.168.1.30",
    uses={"/mnt/usb/photos": "library"},
)
VERSION_ID = "d31194d8745b"  # backups and checkpoints name their version by it, so its computation must never change
CHECKPOINT = Checkpoint(
    "blog",
    "1800000000",
    "aside",
    VERSION_ID,
    NOW,
    [Tree("/mnt/usb/blog", ["cache"])],
    "/mnt/usb/.rpiomega-kept/blog-1800000000",
    "before-restore",
    mount_points=["/mnt/usb"],
    folders={"/mnt/usb/blog": "/mnt/usb/.rpiomega-kept/blog-1800000000"},
)
REPLICA = protocol.Record(7, "pi2", "pi3", token="sample", base="00000012", witnesses=("pi1",), serial=41)
NEW_SITE = template.NewSite("home", ["192.168.1.57"], "pi", 24, IPv4Address("192.168.1.10"))


def redirect(monkeypatch, folder):
    """Make `folder` the working directory, and move the product's fixed paths into it."""
    monkeypatch.chdir(folder)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
    paths = ("APP_DATA", "APP_VERSIONS", "APP_RELEASES", "APP_RUNTIME", "ORIGINALS", "REPLICA_RECORDS", "POOL")
    for name in (*paths, "UPGRADE_JOURNAL", "UPGRADE_LOCK", "DOCKER_RECORD", "BACKUP_REQUESTS"):
        monkeypatch.setattr(layout, name, f"node/{name.lower()}")
    monkeypatch.setattr(update_journal, "PATH", Unattended.file)
    monkeypatch.setattr(pending, "path", lambda _site_file: Path(PendingSetup.file))
    monkeypatch.setattr("time.time", lambda: NOW)
    Path(SECRETS).mkdir()


class Stored:
    """An example of a format.

    :cvar name: the folder of its samples: the format's name, with a dot and more if it has several examples
    :cvar file: where the product has it
    :cvar is_updated: `write` changes what is there, so it must refuse a newer format too
    :cvar ignores_new_fields: an older release reads it correctly in spite of additional fields
    """

    name = ""
    file = ""
    is_updated = False
    ignores_new_fields = False

    @property
    def text(self):
        return Path(self.file).read_text()

    def put(self, text):
        files.write(self.file, text)


class Site(Stored):
    name = "site"
    file = "site.sls"
    ignores_new_fields = True  # only if the owner sets a new key does an older release refuse the file, and name it

    def write(self):
        self.put(template.render(NEW_SITE))

    def check(self):
        site = load(Path(self.file), files=False)
        assert (site.cluster, site.master.host, site.master.address) == ("home", "192.168.1.57", "192.168.1.10")


class SiteList(Stored):
    name = "site-list"
    file = "rpiomega/sites.json"

    def write(self):
        selection.RegisteredSites({"home": Path("/home/ada/cluster/site.sls")}, "home").write()

    def check(self):
        sites = selection.RegisteredSites.read()
        assert sites.file(sites.current) == Path("/home/ada/cluster/site.sls")


class PendingSetup(Stored):
    name = "pending-setup"
    file = "pending.json"

    def write(self):
        token = pending.DnsToken("duckdns", {"DUCKDNS_TOKEN": "sample"})
        disk = pending.DiskChoice("pi2", "", "Sample", 10**12)
        pending.write(Path("site.sls"), pending.PendingSetup(disk, token, "https://ntfy.example.org/sample"))

    def check(self):
        setup = pending.read(Path("site.sls"))
        assert (setup.disk.node, setup.disk.model, setup.disk.size) == ("pi2", "Sample", 10**12)
        assert (setup.token.provider, setup.token.credentials) == ("duckdns", {"DUCKDNS_TOKEN": "sample"})
        assert setup.alert_url in ("", "https://ntfy.example.org/sample")


class RecoveryKit(Stored):
    name = "recovery-kit"
    file = "kit.txt"
    FIELDS = {
        "cluster": "sample",
        "disk": "pi@192.168.1.10:/mnt/usb",
        "bucket": "sample-bucket",
        "endpoint": "https://s3.example.com",
        "region": "sample-1",
        "key_id": "SAMPLE-KEY-ID",
        "key": "SAMPLE-NOT-A-REAL-KEY",
        "recovery": PHRASE,
        "master": "pi1",
        "nodes": ["pi1", "pi2"],
    }

    def write(self):
        self.put(kit.render_page(self.FIELDS, NOW, "    (This page is a sample for the tests. It opens nothing.)"))

    def check(self):
        assert kit.parse(self.text) == self.FIELDS  # which also verifies the line `check`


class MasterArchive(Stored):
    name = "master-archive"
    file = "master.tar"  # as `age -d` prints it

    def write(self):
        site = "rpiomega:\n  cluster: home\n  nodes:\n    pi1: {address: 192.168.1.10, roles: [master, manager]}\n"
        texts = {content.PRIVATE_KEY: "sample, no key", content.PUBLIC_KEY: "sample", content.SITE_FILE: site}
        entries = [MasterFile(path, "file", 0o400, "salt", content=encoded(text)) for path, text in texts.items()]
        Path(self.file).write_bytes(content.to_tar(content.create(entries, NOW, self.file)))

    def check(self):
        archive = content.from_tar(Path(self.file).read_bytes(), self.file)
        assert (archive.site.master.name, archive.created) == ("pi1", NOW)
        assert archive.read(content.PRIVATE_KEY) == b"sample, no key"
        assert {(item.user, item.mode) for item in archive.files} == {("salt", 0o400)}


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def check_version(version):
    assert (version.name, version.id, version.images) == ("blog", VERSION_ID, [IMAGE])
    assert version.services["web"]["environment"] == {"PRICE": "$5"}
    assert (version.replicate, version.address, version.forwards[0].port) == ("auto", "192.168.1.30", 80)
    assert (version.disks, version.uses) == ({"/mnt/usb/photos": "/mnt/usb"}, {"/mnt/usb/photos": "library"})


class AppRecord(Stored):
    name = "deployment.app"
    file = "secrets/stacks/blog.json"

    def write(self):
        record = record_store.AppRecord(
            NOW,
            300,
            ["sample"],
            "blog/compose.yaml",
            {"nginx:1.27": IMAGE},
            web_port=WebPort("web", 80),
            permissions={"public:blog": "yes"},
            version=VERSION,
            node="pi2",
            routes=record_store.AppRoutes({"traefik.enable": "true"}, [{"host": "blog.local"}]),
            auto_update=True,
            proxied=[ProxiedUrl("https://blog.example.org", "web", "proxy")],
        )
        record_store.save(SECRETS, "blog", record.to_text())

    def check(self):
        record = record_store.parse(self.text)
        check_version(record.version)
        assert (record.node, record.auto_update, list(record.permissions)) == ("pi2", True, ["public:blog"])
        assert (record.private_values, record.routes.entries) == (["sample"], [{"host": "blog.local"}])


class StackRecord(Stored):
    name = "deployment.stack"
    file = "secrets/stacks/front.json"

    def write(self):
        compose = {"services": {"web": {"image": IMAGE}}}
        record = record_store.StackRecord(NOW, 300, compose=compose, files={"page": encoded("hello")})
        record_store.save(SECRETS, "front", record.to_text())

    def check(self):
        record = record_store.parse_all(record_store.read_all(SECRETS))["front"]
        assert (record.services["web"]["image"], record.files) == (IMAGE, {"page": encoded("hello")})


class AppHistory(Stored):
    name = "app-history"
    file = "secrets/stacks/blog.history/index.json"
    is_updated = True

    def write(self):
        entry = history.HistoryEntry(0, NOW, "update", "failed", VERSION_ID, {"web": IMAGE}, {"web": "nginx 1.27"})
        history.append(SECRETS, "blog", entry, VERSION_ID)

    def check(self):
        failure = history.failure_of(history.read(SECRETS, "blog"), [IMAGE])
        assert (failure.number, failure.origin, failure.version) == (1, "update", VERSION_ID)


class PlacementHistory(Stored):
    name = "placement-history"
    file = "secrets/stacks/blog.placements"
    is_updated = True

    def write(self):
        for node in ("pi1", "pi2"):
            placement_history.add(self.file, node, SECRETS)

    def check(self):
        assignments = placement_history.read(self.file)
        assert [placement_history.node_at(assignments, moment) for moment in (NOW - 1, NOW)] == ["pi1", "pi2"]


def call(function, *arguments):
    return function(SECRETS, *arguments[1:])


class Sources(Stored):
    name = "sources"
    file = "secrets/stacks/blog.history/sources.json"
    MASTER = SimpleNamespace(invoke=call, query=call)

    def write(self):
        sources = {"compose.yaml": SourceFile(encoded("services: {}"), 0o644), ".env": SourceFile("", 0o600, True)}
        stored = stored_sources.StoredSources(sources, ["compose.yaml"], [".env"])
        summary = source_store.SourceSummary("f00d", ["blog/html"], ["TOKEN"])
        with mock.patch.object(stored_sources, "connect_master", return_value=self.MASTER):
            stored_sources.save(None, "blog", stored, summary)

    def check(self):
        stored = stored_sources.read(self.MASTER, "blog")
        assert stored.files[stored.compose_files[0]].content == b"services: {}"
        assert stored.files[".env"].is_secret


class SourcesSummary(Sources):
    name = "sources-summary"
    file = "secrets/stacks/blog.history/sources-summary.json"

    def check(self):
        summary = source_store.read_summary(SECRETS, "blog")
        assert (summary.digest, summary.required, summary.variables) == ("f00d", ["blog/html"], ["TOKEN"])


class BuiltImages(Stored):
    name = "built-images"
    file = built_registry.HISTORY.format("blog").lstrip("/")
    is_updated = True

    def step(self, tag):
        return built_registry.CollectImages("blog", {"format": tag}).on(Board(str(Path.cwd())))  # a service of any name

    def write(self):
        self.step("one").apply()

    def check(self):
        assert not self.step("one").check()
        assert self.step("two")._history() == {"format": ["two", "one"]}


class Unattended(Stored):
    name = "unattended-journal"
    file = "auto-update.json"

    def write(self):
        notice = Notice(NOW, "blog was not updated", "its node is down", "rpiomega status")
        delay = update_journal.Delay({"nginx:1.27": IMAGE}, 2, "2027-01-15", [IMAGE], notice)
        update = update_journal.OpenUpdate("blog", [IMAGE], "nginx 1.26 -> 1.27")
        content = update_journal.UnattendedJournal(
            update, {"wiki": "2.0"}, [notice], {"blog": [[IMAGE]]}, {"blog": delay}
        )
        update_journal.write(content)

    def check(self):
        content = update_journal.read()
        assert (content.attempt.app, content.attempt.new_images, content.failed) == (
            "blog",
            [IMAGE],
            {"blog": [[IMAGE]]},
        )
        assert (content.delays["blog"].days, content.outbox[0].summary) == (2, "blog was not updated")


class UpgradeJournal(Stored):
    name = "upgrade-journal"
    file = "node/upgrade_journal"
    is_updated = True

    def write(self):
        with upgrade_journal.upgrade_lock("ada@laptop", "docker,os") as entry:
            entry.update(rebalance=True, node_finished_at=NOW)
            entry.update_node("pi2", drained=True, boot_id="sample", ports={"8080": "front_web"})

    def check(self):
        entry = upgrade_journal.UpgradeJournal(upgrade_journal.read())
        assert (entry.nodes["pi2"]["drained"], entry.nodes["pi2"]["ports"]) == (True, {"8080": "front_web"})
        assert entry.content["rebalance"]


class Eviction(Stored):
    name = "eviction"
    file = "var/lib/rpiomega/evictions/pi3.json"

    def write(self):
        exposure = eviction.Exposure(True, ["front_web"], data={"blog": "here"})
        self.put(eviction.WriteEviction("pi3", eviction.EvictionRecord(True, ["pi3"], exposure, True)).file().text)

    def check(self):
        record = eviction.read_eviction(Board(str(Path.cwd())), "pi3")
        assert (record.manager, record.rotating, record.exposure.services) == (True, True, ["front_web"])


class RevokedKeys(Stored):
    name = "revoked-keys"
    file = "secrets/consul/revoked.json"
    is_updated = True

    def write(self):
        files.write("secrets/consul/gossip.key", "sample")
        Store(SECRETS).revoke_consul_secrets(rebuild=False)

    def check(self):
        assert Store(SECRETS)._revoked() == {hashlib.sha256(b"sample").hexdigest(): False}


class TunnelPeer(Stored):
    name = "tunnel-peer"
    file = wireguard.record_path(SECRETS, "far")

    def write(self):
        wireguard.write_peer(SECRETS, "far", wireguard.TunnelPeer("sample", "203.0.113.7"))

    def check(self):
        peer = wireguard.read_peers(SECRETS)["far"]
        assert (peer.public_key, peer.endpoint) == ("sample", "203.0.113.7")


class Bucket(Stored):
    name = "bucket"
    file = "secrets/backup/bucket.json"

    def write(self):
        site = SimpleNamespace(cluster="home", backup=SimpleNamespace(bucket="sample-bucket"))
        endpoint = "https://s3.eu-central-003.backblazeb2.com"
        self.put(init.BackupSetup._bucket_file(SimpleNamespace(site=site), {"id": "sample"}, endpoint))

    def check(self):
        files.write("secrets/backup/reader", "key_id: sample\nkey: sample\n")
        files.write("secrets/backup/recovery", PHRASE)
        fields = recovery_kit.fields("pi1", "secrets/backup")
        assert (fields["cluster"], fields["bucket"], fields["region"]) == ("home", "sample-bucket", "eu-central-003")


class Generations(Stored):
    name = "generations"
    file = "secrets/generations.json"
    is_updated = True

    def write(self):
        record = GenerationRecord.load(SECRETS)
        for role in ("manager", "worker"):
            record.set_roles({"pi2": [role]}, PHRASE)
        record.save(SECRETS)

    def check(self):
        record = GenerationRecord.load(SECRETS)
        assert (record.nodes["pi2"].oldest, record.keys) == (2, {"nodes/pi2/key": "exposed"})
        # A restored master derives the passwords from the recovery phrase again.
        assert record.nodes["pi2"].passwords == GenerationRecord().advance("pi2", 2, PHRASE).passwords


def snapshot(digit, time="2027-01-15T03:00:00Z"):
    return {"id": digit * 64, "time": time, "tags": ["rpiomega", "group=files"], "paths": ["/etc"], "hostname": "pi2"}


class SeenSnapshots(Stored):
    name = "seen-snapshots"
    file = "forget.json.seen"
    is_updated = True

    def write(self):
        """Run the retention, which refuses an old snapshot unless an earlier run has seen it."""
        restic = mock.Mock()
        restic.repository_id.return_value = "5a3b1e"
        restic.snapshots.return_value = [snapshot("1")]
        restic.run.return_value = [{"keep": [snapshot("1")]}]
        with mock.patch.object(disk_retention, "restic", restic):
            disk_retention.DiskRetention(self.file, 7).restrict(None, [["forget", "--group-by", "host"]], NOW)

    def check(self):
        self.write()
        assert "1" * 64 in self.text


class InstalledVersion(Stored):
    name = "app-version"
    file = "node/app_versions/blog/compose.json"
    ignores_new_fields = True

    def write(self):
        self.put(VERSION.to_text())

    def check(self):
        (version,) = runtime.versions()
        check_version(version)


class DataState(Stored):
    name = "data-state"
    file = "node/app_data/blog/.rpiomega.json"
    is_updated = True
    ignores_new_fields = True

    def write(self):
        Path(self.file).parent.mkdir(parents=True, exist_ok=True)
        changes = {"sent": {"nginx.conf": "f00d"}, "finished": {"migrate": "beef"}, "stopped": ["cron"]}
        runtime.App("blog").update_data_state(version=VERSION_ID, deployed=NOW, imported=1800000000 * 10**9, **changes)
        runtime.App("blog").record_job("cleanup", JobResult(JOB_FAILED, NOW, NOW + 3, "exit code 1"))

    def check(self):
        data = runtime.App("blog").data_state()
        assert (data.version, data.finished, data.stopped) == (VERSION_ID, {"migrate": "beef"}, ["cron"])


class ReleaseJournal(Stored):
    name = "release-journal.update"
    file = "node/app_releases/blog"

    def write(self):
        answers = {"pages": [WebPort("web", 80)], "ports": [Port("web", 53, "udp", True)]}
        entry = journal.ReleaseJournal("", VERSION, VERSION, 300.0, stopped=["cron"], checkpoint=CHECKPOINT, **answers)
        entry.enter(journal.RETURNING)

    def check(self):
        assert journal.unusable_data("blog")
        entry = journal.read("blog")
        check_version(entry.previous)
        assert (entry.phase, entry.stopped, entry.ports[0].is_dns) == (journal.RETURNING, ["cron"], True)
        check_checkpoint(entry.checkpoint)


class DepartureJournal(ReleaseJournal):
    name = "release-journal.move"

    def write(self):
        journal.ReleaseJournal("", VERSION, VERSION, 0.0, starts=False, target="pi3").enter(journal.LEAVING)

    def check(self):
        assert journal.phase("blog") == journal.LEAVING
        assert journal.unusable_data("blog").hint == "rpiomega move blog --to pi3"


class ImportJournal(Stored):
    name = "import-journal"
    file = "node/originals/blog.json"

    def write(self):
        answers = [PortAnswer("web", 80, 302, "/login")]
        policies = {"c0ffee": {"Name": "always"}}
        record = originals.Handover(originals.HANDED_OVER, "pi2", answers, ["c0ffee"], policies, {"/srv/blog": 7}, 9)
        originals._write("blog", record)

    def check(self):
        record = originals.read("blog")
        assert (record.phase, record.node, record.answers[0].status) == (originals.HANDED_OVER, "pi2", 302)
        assert [record.policies[container] for container in record.running] == [{"Name": "always"}]
        assert (record.copied, record.stopped_at) in [(None, 0), ({"/srv/blog": 7}, 9)]


def check_checkpoint(checkpoint):
    assert (checkpoint.name, checkpoint.version, checkpoint.expires) == ("before-restore-1800000000", VERSION_ID, None)
    assert checkpoint.place_of("/mnt/usb/blog/db") == "/mnt/usb/.rpiomega-kept/blog-1800000000/mnt/usb/blog/db"
    assert checkpoint.trees[0].excluded_paths == ["/mnt/usb/blog/cache"]


class KeptData(Stored):
    name = "checkpoint"
    file = "node/app_data/blog.kept/1800000000.json"

    def write(self):
        checkpoints.write(CHECKPOINT)

    def check(self):
        (checkpoint,) = checkpoints.read_all("blog")
        check_checkpoint(checkpoint)


class RestoreJournal(Stored):
    name = "restore-journal"
    file = "backup-state/restores/_node.json"

    def write(self):
        swap = replacement.Swap("staging/new", "./data", "kept/data", 4711)
        journal = replacement.RestoreJournal("2027-01-15 08:00:00Z", {"front_db": "data"}, [swap], ["staging"])
        replacement._write(journal, DIRS)

    def check(self):
        files.write("staging/new/restored", "")
        stand_ins = dict.fromkeys(("dump", "quiesce", "volume_users"), mock.DEFAULT)
        with mock.patch.multiple(replacement, **stand_ins) as docker, mock.patch.object(aside, "require_no_link"):
            replacement.finish(mock.sentinel.client, DIRS)
        assert Path("data/restored").exists()
        docker["volume_users"].restart.assert_called_once_with(mock.sentinel.client, "front_db", "data")


class BackupState(Stored):
    name = "backup-state"
    file = DIRS.state_file
    is_updated = True
    ignores_new_fields = True

    def write(self):
        group = {"name": "files", "ok": True, "files": 12, "snapshot": "1" * 64}
        report = {"id": "run", "ok": True, "message": "", "hint": "", "ended": int(NOW), "groups": [group]}
        state.record_start(self.file, "run", {"disk": "rest:https://192.168.1.10:5497/pi2.1"})
        state.record_target_result(self.file, "disk", report, all_groups=True)
        state.record_result(self.file, report)
        state.record_restore(self.file, "run", NOW, ["volume front_db"])

    def check(self):
        content = state.read(self.file)
        assert (content["success"], content["restored"]["failed"]) == (NOW, ["volume front_db"])
        assert state.read_target(self.file, "disk")["snapshots"] == {"files": "1" * 64}


class BackupRequest(Stored):
    name = "backup-request"
    file = "node/backup_requests/blog.json"
    is_updated = True

    def write(self):
        backup_requests.add(backup_requests.BackupRequest("blog", ["blog_db", "/mnt/usb/photos"], ["blog_db"], True))

    def check(self):
        (request,) = backup_requests.read_all(layout.BACKUP_REQUESTS)
        assert (request.name, request.volumes, request.new) == ("blog", ["/mnt/usb/photos", "blog_db"], ["blog_db"])
        assert (request.was_elsewhere, request.time) == (True, NOW)


class KnownRepositories(Stored):
    name = "known-repositories"
    file = "backup-config/repositories.json"
    is_updated = True

    def write(self):
        repositories.record_urls(DIRS.settings, ["s3:https://s3.example.com/sample-bucket/hosts/pi2"])

    def check(self):
        assert repositories.recorded_urls(DIRS.settings) == ["s3:https://s3.example.com/sample-bucket/hosts/pi2"]


class SnapshotInventory(Stored):
    name = "snapshot-inventory"
    file = "backup-state/snapshots-bucket.json"
    is_updated = True

    def record(self, *snapshots):
        settings = SimpleNamespace(keep={"daily": 7, "weekly": 4, "monthly": 6})
        inventory.record(DIRS, settings, Repository("s3:https://s3.example.com/pi2", ""), snapshots, NOW)

    def write(self):
        self.record(snapshot("1"))

    def check(self):
        self.record()
        assert state.read(DIRS.state_file)["vanished"] == {"bucket": 1}


class DockerSettings(Stored):
    name = "docker-settings"
    file = "node/docker_record"

    def write(self):
        docker_settings.DockerSettings._save_record(SimpleNamespace(managed={"log-driver": "local"}), "restart")

    def check(self):
        assert docker_settings.read_record() == {"managed": {"log-driver": "local"}, "pending": "restart"}


class InConsul(Stored):
    """The file is the value of a key."""

    file = "value.json"

    def entry(self, key):
        return KeyValueEntry(key, self.text.encode(), 5)


class Swarm(InConsul):
    name = "swarm"
    ignores_new_fields = True

    def write(self):
        record = swarm_record.SwarmRecord("ready", "pi1", 3, "q31w", "2027-01-15T08:00:00+00:00", lost=("x7",))
        self.put(json.dumps(record.value()))

    def check(self):
        record = swarm_record.snapshot_of([self.entry(swarm_record.RECORD)]).record
        assert (record.state, record.cluster_id, record.fence, record.lost) == ("ready", "q31w", 3, ("x7",))


class Maintenance(InConsul):
    name = "maintenance"
    ignores_new_fields = True

    def write(self):
        lock = SimpleNamespace(write=lambda _key, value, _index: self.put(json.dumps(value)))
        record = maintenance.Maintenance("pi2", "x7", "pause", reason="a new fan", until="2027-01-15T10:00:00Z")
        maintenance.write(lock, record, state=maintenance.DRAINED)

    def check(self):
        record = maintenance.parse_records([self.entry(f"{maintenance.KEYS}pi2")])["pi2"]
        assert (record.state, record.availability, record.until) == ("drained", "pause", "2027-01-15T10:00:00Z")


class DeploymentTime(InConsul):
    name = "deployment-time"
    ignores_new_fields = True

    @property
    def store(self):
        return SimpleNamespace(client=SimpleNamespace(put=lambda _, value: self.put(json.dumps(value)), get=self.entry))

    def write(self):
        commits.write(self.store, "blog", NOW, is_present=False)

    def check(self):
        assert commits.why_outdated(self.store, "blog", record_store.CommonRecord(NOW - 1, 300))
        assert not commits.why_outdated(self.store, "blog", record_store.CommonRecord(NOW, 300))


class ReplicaInConsul(InConsul):
    name = "replica.consul"
    ignores_new_fields = True

    def write(self):
        with mock.patch.object(replica_records, "_request", lambda _method, _path, body: self.put(json.dumps(body))):
            replica_records.write("blog", REPLICA)

    def check(self):
        entry = {"Key": "rpiomega/replicas/blog", "Value": encoded(self.text), "ModifyIndex": 5}
        with mock.patch.object(replica_records, "_request", return_value=mock.Mock(data=[entry])):
            assert replica_records.read("blog") == dataclasses.replace(REPLICA, index=5)


class ReplicaOnCard(Stored):
    name = "replica.card"
    file = "node/replica_records/blog"
    is_updated = True
    ignores_new_fields = True

    def write(self):
        memory.Memory("blog").save(REPLICA)

    def check(self):
        assert memory.apps() == ["blog"]
        assert memory.Memory("blog").record == REPLICA


class Manifest(Stored):
    name = "manifest"
    file = manifest.path(DIRS.run, "volume:front_db")
    ignores_new_fields = True

    def write(self):
        saved = Volume("front_db", path="/var/lib/docker/volumes/front_db/_data")
        container = BackupContainer("c0ffee", "front_db.1", "running", IMAGE, "sha256:f00d", volumes=("front_db",))
        group = SimpleNamespace(
            name="volume:front_db", mode="pause", exclude=[], volumes=[saved], containers=[container]
        )
        context = SimpleNamespace(settings=SimpleNamespace(node="pi2", cluster="home"), dirs=DIRS)
        sample = [{"path": "/var/lib/docker/volumes/front_db/_data/db", "size": 5, "mtime": 1, "sha256": "f" * 64}]
        save._write_manifest(context, group, sample, {"files": 1, "bytes": 5})

    def check(self):
        with mock.patch.object(fetch, "restore_into", return_value=self.file):
            content = fetch.read_manifest(None, {**snapshot("1"), "paths": [f"/{self.file}"]})
        (saved,) = content["volumes"]
        assert (saved["name"], saved["data"]) == ("front_db", "/var/lib/docker/volumes/front_db/_data")
        assert (content["mode"], content["counts"]["files"], content["sample"][0]["sha256"]) == ("pause", 1, "f" * 64)


_KINDS = [kind for kind in globals().values() if isinstance(kind, type) and issubclass(kind, Stored)]
EXAMPLES = [kind() for kind in _KINDS if kind.name]
