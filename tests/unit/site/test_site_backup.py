"""The section `backup` of the site file: what is refused, with the key and the next step."""

import pytest
import yaml
from site_problems import kinds, on_master, on_workstation

from rpiomega.site import load

GOOD = {
    "cluster": "omega",
    "nodes": {
        "pi1": {"address": "192.168.1.10", "roles": ["master", "manager"]},
        "pi2": {"address": "192.168.1.11", "docker": {"data_root": "/mnt/ssd/docker"}},
    },
}


def text_of(backup, **others):
    return yaml.safe_dump({"rpiomega": {**GOOD, "backup": backup, **others}}, sort_keys=False)


@pytest.mark.parametrize(
    ("backup", "path", "kind"),
    [
        ({"bucket": "short"}, "bucket", "format"),
        ({"bucket": "b2-backups"}, "bucket", "format"),
        ({"bucket": "omega-backup-"}, "bucket", "format"),
        ({"bucket": "omega_backup"}, "bucket", "format"),
        ({"bucket": "a" * 64}, "bucket", "format"),
        ({"schedule": "2:00"}, "schedule", "format"),
        ({"volumes": {"db": "stop"}}, "volumes.db", "format"),
        ({"volumes": {"db": False}}, "volumes.db", "type"),
        ({"volumes": {"../db": "hot"}}, "volumes.../db", "format"),
        ({"drill": {"every": "daily"}}, "drill.every", "choice"),
        ({"paths": ["home"]}, "paths.0", "format"),
        ({"paths": ["/srv/"]}, "paths.0", "format"),
        ({"paths": ["/"]}, "paths.0", "format"),
        ({"paths": ["/srv/../etc"]}, "paths.0", "format"),
        ({"paths": ["/home/*"]}, "paths.0", "format"),
        ({"paths": ["/etc", "/var/lib/docker"]}, "paths.1", "in_data_root"),
        ({"paths": ["/var/lib/docker/volumes"]}, "paths.0", "in_data_root"),
        ({"paths": ["/var"]}, "paths.0", "contains_data_root"),
        ({"paths": ["/mnt"]}, "paths.0", "contains_data_root"),
        ({"paths": ["/mnt/ssd/docker"]}, "paths.0", "in_data_root"),
        ({"paths": ["/proc"]}, "paths.0", "virtual_filesystem"),
        ({"paths": ["/run/secrets"]}, "paths.0", "virtual_filesystem"),
        ({"exclude": [""]}, "exclude.0", "format"),
        ({"exclude": ["a\nb"]}, "exclude.0", "format"),
        ({"immutable": 60}, "hidden_days", "range"),
        ({"immutable": -1}, "immutable", "range"),
        ({"hidden_days": 0}, "hidden_days", "range"),
        ({"max_age": 24}, "max_age", "range"),
        ({"keep": {"daily": 0}}, "keep.daily", "range"),
        ({"ping": "https://me:word-of-mine@example.com/x"}, "ping", "format"),
        ({"restic": {"version": "0.14.0"}}, "restic.version", "format"),
        ({"restic": {"version": "0.18.1"}}, "restic.version", "missing"),
        ({"restic": {"version": "0.18.1", "sha256": {"mips": "0" * 64}}}, "restic.sha256.mips", "choice"),
        ({"restic": {"version": "0.18.1", "sha256": {"arm": "zz"}}}, "restic.sha256.arm", "format"),
        ({"buckt": "x"}, "buckt", "unknown_key"),
    ],
)
def test_each_problem_has_its_key_and_kind(tmp_path, backup, path, kind):
    problems = on_workstation(tmp_path, text_of(backup))
    assert (f"backup.{path}", kind) in kinds(problems)
    assert "word-of-mine" not in repr(problems)


@pytest.mark.parametrize(
    "backup",
    [
        {},
        {"bucket": "omega-backup"},
        {"paths": ["/srv/My Files", "/home/pi/.config"], "exclude": ["*.iso", "/home/*/.cache"]},
        {"paths": ["/var"], "exclude": ["/var/lib/docker/"]},
        {"volumes": {"web_db": "dump", "cache": "no", "media": "hot", "wiki": "pause"}},
        {"immutable": 30},
        {"immutable": 60, "hidden_days": 60},
        {"restic": {"version": "0.18.1", "sha256": {"arm64": "a" * 64}}},
        {"ping": "https://hc.example.com/ping/1234"},
    ],
)
def test_valid_settings_are_accepted_on_both_sides(tmp_path, backup):
    path = tmp_path / "site.sls"
    path.write_text(text_of(backup))
    assert load(path).backup.model_dump(exclude_unset=True) == backup
    assert on_master(yaml.safe_load(path.read_text())["rpiomega"]) == []


def test_a_mode_that_yaml_reads_as_false_is_quoted_in_the_hint(tmp_path):
    text = text_of({}).replace("backup: {}", "backup: {volumes: {cache: no}}")
    (problem,) = on_workstation(tmp_path, text)
    assert kinds([problem]) == [("backup.volumes.cache", "type")]
    assert '"no"' in problem.hint
