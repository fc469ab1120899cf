"""The owner's salt/ and pillar/ on a real master, with the recipe of docs/how-to/salt.md."""

import re
from pathlib import Path

import pytest
from lab_cluster import Cluster

from rpiomega import paths
from rpiomega_lab import remote

pytestmark = pytest.mark.long
GUIDE = (Path(__file__).parents[2] / "docs/how-to/salt.md").read_text()
EXAMPLES = dict(re.findall(r"(?s)```yaml\n# (\S+)\n(.*?)```", GUIDE))
SECRET = "correct horse"
COMPOSE = "services: {app: {image: 'python:3-slim', command: sleep infinity, init: true}}\n"
FILES = EXAMPLES | {
    "salt/top.sls": "base: {'*': [motd, shelf], rpiomega-2: [mail]}",
    "salt/formulas/shelf-formula/shelf/init.sls": "/etc/shelf: {file.managed: [contents: {{ salt['shelf.name']() }}]}",
    "salt/formulas/shelf-formula/_modules/shelf.py": "def name():\n    return 'oak'\n",
}


@pytest.fixture(scope="module")
def cluster(restore_lab):
    cluster = Cluster(restore_lab("managers"))
    for name, text in FILES.items():
        (cluster.lab.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (cluster.lab.folder / name).write_text(text)
    print(cluster.must("apply"))
    return cluster


def test_the_owners_states_formula_and_module_are_applied_and_the_secret_reaches_one_node(cluster):
    found = remote.run_everywhere(cluster.lab, "cat /etc/motd /etc/shelf; sudo cat /etc/mail-password 2>&- || true")
    expected = {name: f"Welcome to {name}\noak" for name in cluster.names}
    expected["rpiomega-2"] += f"\n{SECRET}"
    assert found == expected
    assert cluster.on_master("cat /srv/rpiomega/site/pillar/mail.sls 2>&- || echo denied") == "denied"
    assert not [log for log in paths.logs(cluster.lab.name).glob("*.log") if SECRET in log.read_text()]


def test_a_broken_pillar_on_the_master_is_named_and_kept_and_blocks_no_deployment(cluster, tmp_path):
    cluster.on(cluster.master, f"echo 'mail_password: {SECRET}: x' > /srv/rpiomega/site/pillar/mail.sls")
    errors = cluster.on("rpiomega-2", "salt-call state.apply 2>&1", check=False)
    print(errors)
    assert "pillar/mail.sls" in errors
    assert SECRET not in errors + cluster.on(cluster.master, "cat /var/log/salt/master; journalctl -u salt-master")

    refused = cluster.rpiomega("apply")
    print(refused.stdout, refused.stderr)
    assert refused.returncode and "pillar/mail.sls" in refused.stderr and SECRET not in refused.stderr

    (tmp_path / "nextcloud").mkdir()
    (tmp_path / "nextcloud/compose.yaml").write_text(COMPOSE)
    cluster.must("deploy", str(tmp_path / "nextcloud/compose.yaml"), "--node=rpiomega-2")
    cluster.must("exec", "nextcloud", "app", "--", "true")


def test_the_edit_is_fetched_or_overwritten_and_salt_enforces_the_states(cluster):
    mail = cluster.lab.folder / "pillar/mail.sls"
    cluster.must("site", "fetch")
    assert mail.read_text().endswith(": x\n")

    mail.write_text(EXAMPLES["pillar/mail.sls"])
    cluster.on(cluster.master, "echo '# mine' >> /srv/rpiomega/site/salt/motd.sls")
    print(cluster.must("apply", "--overwrite", cluster.master))
    assert "# mine" in cluster.on(cluster.master, "cat /srv/rpiomega/overwritten/*/salt/motd.sls")

    cluster.on("rpiomega-2", "rm /etc/mail-password")
    cluster.on_master("sudo salt --timeout=300 rpiomega-2 state.apply", timeout=400)
    assert cluster.on("rpiomega-2", "cat /etc/mail-password") == SECRET
