"""Two subjects that share a cluster with most options off.

Each check of `rpiomega verify` fails on a node that lacks what it checks (`verify_breaks.py`), and passes again once
that is repaired. The state `repo` follows the formula's repository: by command and by schedule.
tests/modules/board/test_formula_followed.py has the commits that it refuses.
"""

import json

import pytest
import yaml
from lab_cluster import Cluster
from salt.utils.dictupdate import update
from verify_breaks import BREAKS, FIRST, GIVEN, KEPT, LAST, OWNERS_ACCOUNT

from rpiomega import site as sites
from rpiomega.health.verify import checks
from rpiomega.remote.ssh import Pool, Settings
from rpiomega_lab import remote

pytestmark = pytest.mark.long
TIMEOUT = 120
SCHEDULED = 180  # a minute, up to half a minute's splay, and the run itself on a busy machine
PERSON = "/root/person"
PROBE = {"_modules/probe.py": "import omega_probe\n\ndef answer():\n    return omega_probe.ANSWER\n"}


class Looker:
    """Runs single checks on the nodes of a finished lab."""

    def __init__(self, lab, folder):
        self.lab, self.folder = lab, folder
        self.names = lab.node_names()
        self.site = sites.load(lab.site_file)
        users = self.site.users
        settings = Settings(users.admin, identity=lab.key, known_hosts=lab.known_hosts)
        assert users.port == 22
        self.pool = Pool(settings)
        self.remotes = {}

    def look(self, node, wanted, site_file):
        """Return check -> result on one node."""
        name = self.names[node]
        if name not in self.remotes:
            self.remotes[name] = self.pool.remote([self.site.nodes[name].address])
            self.remotes[name].connect(10)
        only = " or ".join(f"test_{check}" for check in wanted)
        found = checks.over_ssh(site_file, self.site.nodes[name], self.remotes[name], only)
        return {check.check: check for check in found if check.check in wanted}

    def run(self, node, script):
        name = self.names[node]
        words = {"node": name, "last": self.names[LAST], "address": self.site.nodes[name].address}
        script = f"umask 077; mkdir -p {KEPT}; {script.format(**words)}"
        return remote.run(self.lab, name, f"sudo sh -c {remote.quote(script)}", timeout=180)

    def altered(self, over):
        """Return the site file with `over` laid over it, as a file of its own."""
        made = yaml.safe_load(self.lab.site_file.read_text())["rpiomega"]
        nodes = made["nodes"]
        if over.get("nodes") == "one manager":
            for name in self.names[1:]:
                nodes[name]["roles"] = ["worker"]
        elif over.get("nodes") == "other addresses":
            for entry in nodes.values():
                entry["address"] = "10.9.9.9"
        elif over.get("nodes") == "without the last":
            del nodes[self.names[LAST]]
        elif over.get("journal") == "other storage":
            now = self.run(LAST, "readlink /proc/$(pidof systemd-journald)/fd/* | grep -m1 journal$")
            made["journal"] = {"storage": "persistent" if now.startswith("/run") else "volatile"}
        elif over.get("docker") == "version that is there":
            version = self.run(LAST, "dpkg-query -W -f '${{Version}}' docker-ce")
            made["docker"] = {**made["docker"], "version": version.strip()}
        elif over.get("docker") == "other source":
            now = made.get("docker", {}).get("source", "vendor")
            made["docker"] = {**made.get("docker", {}), "source": {"vendor": "distribution"}.get(now, "vendor")}
        else:
            update(made, over)
        path = self.folder / "site.sls"
        path.write_text(yaml.safe_dump({"rpiomega": made}))
        return path


@pytest.fixture(scope="module")
def lab(restore_lab):
    return restore_lab("plain")


@pytest.fixture(scope="module")
def looker(lab, tmp_path_factory):
    looker = Looker(lab, tmp_path_factory.mktemp("site"))
    with looker.pool:
        yield looker


@pytest.mark.parametrize("name", BREAKS)
def test_the_check_sees_what_is_broken_and_what_is_repaired(looker, wait, name):
    broken = BREAKS[name]
    at = broken.at if isinstance(broken.at, tuple) else (broken.at,)
    site_file = looker.altered(broken.site) if broken.site else looker.lab.site_file
    try:
        for node in at:
            looker.run(node, broken.how)
        found = {}

        def red():
            found.update(looker.look(broken.seen, broken.checks, site_file))
            return {check: one.result for check, one in found.items()} == dict.fromkeys(broken.checks, "failed")

        wait(f"{broken.checks} to fail", TIMEOUT, red)
        for one in found.values():
            print(f"{one.check}: {one.message}")
            assert one.message
            assert one.hint
    finally:
        for node in at:
            looker.run(node, broken.repair)

    holds = {"ok", "skipped"} if broken.site else {"skipped" if broken.without else "ok"}

    def green():
        found = looker.look(broken.seen, broken.checks, looker.lab.site_file)
        return {found[check].result for check in broken.checks} <= holds

    wait(f"{broken.checks} to hold again", TIMEOUT, green)


def test_an_account_of_b2_holds_where_owner_and_root_have_the_same(looker):
    checks = ["b2_credentials_are_private_and_exist_only_if_configured"]
    checks += ["the_admin_users_b2_account_is_configured_and_private"]
    try:
        looker.run(LAST, f"{OWNERS_ACCOUNT}; echo B2_APPLICATION_KEY_ID=1 > /etc/rpiomega/b2.env")
        found = looker.look(LAST, checks, looker.altered(GIVEN))
    finally:
        looker.run(LAST, "rm -f ~pi/.b2_account_info /etc/rpiomega/b2.env")
    assert {check: (one.result, one.message) for check, one in found.items()} == dict.fromkeys(checks, ("ok", ""))


def test_no_secret_is_in_the_job_cache(looker):
    # The secrets' files are the patterns, so that no secret gets into an argument list.
    search = (
        "for secret in $(find /etc/rpiomega/secrets -name token -o -name '*.token' -o -name gossip.key);"
        " do grep -rlaF -f $secret /var/cache/salt/master/jobs; done; true"
    )
    assert looker.run(FIRST, search) == ""


class Master:
    """The lab's master, and a person who pushes to the repository it follows."""

    def __init__(self, lab):
        self.lab, self.name = lab, lab.node_names()[0]
        self.run(
            f"rm -rf {PERSON}; git clone -q /srv/rpiomega/formula.git {PERSON}; cd {PERSON}"
            " && git config user.name P && git config user.email p@example.com"
        )

    def run(self, script, check=True):
        return remote.run(self.lab, self.name, f"sudo sh -c {remote.quote(script)}", timeout=300, check=check)

    def push(self, files):
        """Commit files, push the commit, return it."""
        for name, text in files.items():
            self.run(f"printf %s {remote.quote(text)} > {PERSON}/{name}")
        script = f"cd {PERSON} && git add -A && git commit -q --allow-empty -m change"
        return self.run(f"{script} && git push -q --force origin main && git rev-parse HEAD")

    def head(self):
        return self.run("git -C /srv/rpiomega/formula rev-parse HEAD")

    def pid(self):
        return self.run("systemctl show -P MainPID salt-master")

    def apply(self):
        """Apply state repo by the `salt` command; return its states' results."""
        text = self.run(f"salt --out=json --static {self.name} state.apply repo", check=False)
        answer = json.loads(text)[self.name]
        assert isinstance(answer, dict), answer
        return {state["__id__"]: state for state in answer.values()}

    def site(self, formula):
        """Bring a site file with this section `formula` to the master, as a person does."""
        site = yaml.safe_load(self.lab.site_file.read_text())
        site["rpiomega"]["formula"] = formula
        self.lab.site_file.write_text(yaml.safe_dump(site, sort_keys=False))
        self.run(f"printf %s {remote.quote(self.lab.site_file.read_text())} > /srv/rpiomega/pillar/site.sls")


@pytest.fixture(scope="module")
def master(lab):
    return Master(lab)


def test_the_job_that_has_the_master_restarted_returns_first(master, wait):
    before = master.pid()
    commit = master.push({**PROBE, "_utils/omega_probe.py": "ANSWER = 1\n"})
    states = master.apply()
    assert states["repo.formula"]["changes"]["/srv/rpiomega/formula"]["new"] == commit
    assert "sync their modules" in states["repo.formula"]["comment"]
    assert "salt-master restarts" in states["repo.formula"]["comment"]
    assert master.head() == commit
    wait("salt-master to be restarted", 120, lambda: master.pid() not in (before, "0"))
    Cluster(master.lab).wait_for_minions(timeout=90)
    others = master.lab.node_names()
    answers = json.loads(master.run(f"salt --out=json --static -L {','.join(others)} probe.answer"))
    assert answers == dict.fromkeys(others, 1), "minions that have applied nothing since"


def test_a_commit_is_followed_by_the_schedule_alone(master, wait):
    master.site({"every": 1})
    assert master.apply()["repo.schedule"]["result"] is True
    before = master.pid()
    commit = master.push({"_utils/omega_probe.py": "ANSWER = 2\n"})
    wait(f"the schedule to bring {commit[:12]}", SCHEDULED, lambda: master.head() == commit)
    wait("salt-master to be restarted", 120, lambda: master.pid() not in (before, "0"))
    Cluster(master.lab).wait_for_minions(timeout=90)
    assert json.loads(master.run(f"salt --out=json {master.name} probe.answer"))[master.name] == 2

    def returned():
        """Return what the master kept of the scheduled run: its return came through."""
        found = master.run(f"grep -rlasE 'switched to {commit[:12]}' /var/cache/salt/master/jobs", check=False)
        return found.splitlines()

    wait("the job's return in the master's job cache", 60, returned)
    master.site({})
    master.apply()
    assert "rpiomega-formula" not in master.run("cat /etc/salt/minion.d/_schedule.conf", check=False)


def test_an_apply_that_brings_another_formula_leaves_no_old_modules(master):
    nodes = ",".join(master.lab.node_names())
    Cluster(master.lab).must("apply")
    answers = json.loads(master.run(f"salt --out=json --static -L {nodes} sys.list_functions probe"))
    assert answers == dict.fromkeys(master.lab.node_names(), [])
