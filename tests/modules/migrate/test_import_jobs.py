"""A cron line of a node becomes a job, which does the same. The node's /etc/cron.d is its own, and no cron runs."""

import subprocess

import app_site
import pytest
import yaml

from omega.plans import importing
from omega.system.errors import Refused

pytestmark = pytest.mark.cluster

JOB = """*/5 * * * * root docker exec -u 33 notes-main-1 /usr/bin/sh -c 'echo hunter2 $WORD $(id -u)' 2>/dev/null\n"""
UPDATE = "@weekly root cd /srv/notes && docker compose up -d\n"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        subprocess.run(["git", "init", "--quiet", site.folder], check=True)
        yield site


def test_a_line_becomes_a_job_and_is_commented_out_unless_the_import_is_undone(site, monkeypatch):
    site.registry.publish("notes")
    service = {
        "image": f"{site.registry.host}/notes",
        "command": ["/usr/bin/sleep", "infinity"],
        "stop_signal": "SIGKILL",
        "environment": {"WORD": "inside"},
        "volumes": ["/usr/bin:/usr/bin:ro", "/usr/lib:/usr/lib:ro"],
    }
    script = "mkdir -p /srv/notes /etc/cron.d; cd /srv/notes; cat > compose.yaml; docker compose up --detach"
    site.master.run(script, yaml.safe_dump({"services": {"main": service}}))
    site.master.run("umask 022; cat > /etc/cron.d/notes", JOB + UPDATE)
    crontab = site.master.path("/etc/cron.d/notes")
    command = ("import", "pi1", "notes", "--yes", "--allow=all")

    def differ(*_):
        raise Refused("other_answers", "a stand-in for an app that answers otherwise")

    with monkeypatch.context() as patch:
        patch.setattr(importing, "require_same_answers", differ)
        assert "a stand-in" in site.rpiomega(*command, code=1).output
    assert crontab.read_text() == JOB + UPDATE

    output = site.rpiomega(*command).output
    assert "/etc/cron.d/notes:1 (*/5 * * * *): becomes the job cron-main" in output
    assert "/etc/cron.d/notes:2 (@weekly): WOULD START" in output
    assert "hunter2" not in output
    assert crontab.read_text() == f"# now a job of the rpiomega app notes: {JOB}{UPDATE}"
    subprocess.run(["git", "check-ignore", "apps/notes/compose.import.yaml"], cwd=site.folder, check=True)
    runner = f"python3 -I {app_site.PROGRAMS}/omega/run.py omega.apps.run.job_runner"
    assert site.master.run(f"{runner} notes.cron-main --now") == "hunter2 inside 33"
