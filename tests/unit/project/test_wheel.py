"""The package as `pip install` installs it: in a separate environment, without a checkout."""

import email
import json
import shutil
import socket
import subprocess
import zipfile

import commands
import installed
import pytest
import yaml
from click.testing import CliRunner
from packaging.requirements import Requirement

from omega.board.formula import formula_tree
from rpiomega import __version__, manual, revision
from rpiomega.commands import cli
from rpiomega.remote import agent

ROOT = installed.ROOT
OWN = socket.gethostname()


def run(*command, **more):
    words = [str(word) for word in command]
    return subprocess.run(words, capture_output=True, text=True, check=True, timeout=commands.TIMEOUT, **more).stdout


@pytest.fixture(autouse=True)
def _no_checkout(monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture(scope="module")
def rpiomega(tmp_path_factory):
    """The installed command. Its environment is inside a git repository that looks like a checkout."""
    folder = tmp_path_factory.mktemp("wheel")
    shutil.copytree(ROOT / "salt/repo", folder / "salt")
    (folder / "salt/top.sls").touch()
    git = ["git", "-C", folder, "-c", "user.name=t", "-c", "user.email=t@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "t"]):
        run(*git, *arguments)
    return installed.install(folder)


@pytest.fixture(scope="module")
def python(rpiomega):
    return rpiomega.with_name("python")


@pytest.fixture
def folder(tmp_path):
    """A directory with nothing but a site file, of this machine."""
    nodes = {OWN: {"address": "10.0.0.1", "roles": ["master", "manager"]}}
    (tmp_path / "pillar").mkdir()
    (tmp_path / "pillar/site.sls").write_text(yaml.safe_dump({"rpiomega": {"cluster": "one", "nodes": nodes}}))
    return tmp_path


def test_the_wheel_has_one_package_with_all_its_files_the_formula_and_the_manual(rpiomega):
    (wheel,) = (rpiomega.parents[2] / "wheels").iterdir()
    packed = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    package = [path for path in (ROOT / "bootstrap/rpiomega").rglob("*") if path.is_file() and path.suffix != ".pyc"]
    formula = {name for name, _ in revision.files(ROOT) if not name.startswith(formula_tree.PACKAGE)}
    assert packed == {
        "rpiomega/formula/COMMIT",
        *(str(path.relative_to(ROOT / "bootstrap")) for path in package),
        *(f"rpiomega/formula/{name}" for name in formula),
        *(f"rpiomega/{page.relative_to(ROOT)}" for page in ROOT.glob("docs/**/*.md")),
    }


@pytest.mark.parametrize(
    ("platform", "machine", "is_limited"),
    [("darwin", "x86_64", True), ("darwin", "arm64", False), ("linux", "x86_64", False)],
)
def test_only_an_intel_mac_is_kept_at_its_last_wheel_of_cryptography(rpiomega, platform, machine, is_limited):
    (wheel,) = (rpiomega.parents[2] / "wheels").iterdir()
    metadata = email.message_from_bytes(zipfile.ZipFile(wheel).read(f"rpiomega-{__version__}.dist-info/METADATA"))
    environment = {"sys_platform": platform, "platform_machine": machine, "extra": ""}
    limits = [
        requirement.specifier
        for requirement in map(Requirement, metadata.get_all("Requires-Dist"))
        if requirement.name == "cryptography" and (not requirement.marker or requirement.marker.evaluate(environment))
    ]
    assert all("48.0.1" in limit for limit in limits)
    assert any("49.0.0" not in limit for limit in limits) == is_limited


def test_the_master_gets_the_packaged_formula_as_a_reproducible_commit(python, tmp_path, monkeypatch):
    program = "import pathlib; from rpiomega import revision; from rpiomega.setup import formula; "
    program += "own = formula.find(); own.bundle(pathlib.Path.cwd(), 'main'); print(own.commit, revision.digest())"
    commit, digest = run(python, "-c", program, cwd=tmp_path).split()
    master = tmp_path / "master"
    run("git", "clone", "--branch", "main", tmp_path / "formula.bundle", master)
    assert run("git", "-C", master, "rev-parse", "HEAD").strip() == commit
    assert formula_tree.committed_digest(str(master)) == digest == revision.digest(master)
    assert dict(revision.files(master)) == dict(revision.files(ROOT))
    links = [
        {path.name: path.readlink() for path in root.glob("salt/*") if path.is_symlink()} for root in (master, ROOT)
    ]
    assert links[0] == links[1]
    assert run("git", "-C", master, "check-ignore", "_pillar/__pycache__/rpiomega.pyc")

    home = tmp_path / "home"  # of another user, whose git would drop and convert files
    (home / ".config/git").mkdir(parents=True)
    (home / ".config/git/ignore").write_text("*.txt\n")
    (home / ".gitconfig").write_text("[i18n]\ncommitEncoding = latin1\n")
    monkeypatch.setenv("HOME", str(home))
    assert run(python, "-c", program, cwd=home).split() == [commit, digest]


def test_a_repository_around_the_package_is_not_taken_for_its_checkout(rpiomega, python, tmp_path):
    built_from = run("git", "-C", ROOT, "rev-parse", "HEAD")[:12]
    assert run(rpiomega, "--version").startswith(f"rpiomega {__version__} (commit {built_from}")
    program = "from rpiomega.backup import kit; print(kit.install_instructions())"
    assert "git" not in run(python, "-c", program, cwd=tmp_path)


def test_every_command_can_be_imported_and_the_agent_is_that_of_the_checkout(python, tmp_path):
    program = "from rpiomega.commands import cli; from rpiomega.remote import agent; "
    program += "dict(cli.main.commands); print(agent.launcher(False))"
    assert run(python, "-c", program, cwd=tmp_path).strip() == agent.launcher(False).strip()


def test_an_installed_rpiomega_finds_its_site_from_any_folder_and_shows_the_manual(rpiomega, folder):
    (folder / "home").mkdir()
    run(rpiomega, "init", "--host", "192.168.1.5", cwd=folder / "home")
    assert run(rpiomega, "check", cwd=folder).startswith(str(folder / "home/site.sls"))
    assert run(rpiomega, "help", "backup", cwd=folder) == manual.page("backup")


def test_the_lab_is_refused_with_a_hint(rpiomega):
    with pytest.raises(subprocess.CalledProcessError) as refused:
        run(rpiomega, "lab", "up", "--nodes", "1")
    assert (refused.value.returncode, "make demo" in refused.value.stderr) == (1, True)


def test_an_installed_rpiomega_lists_the_same_checks_as_a_checkout(rpiomega, folder):
    of_checkout = CliRunner().invoke(cli.main, ["verify", "--list"]).stdout
    assert run(rpiomega, "verify", "--list", cwd=folder).strip() == of_checkout.strip()


def test_an_installed_rpiomega_reads_the_site_over_the_formulas_defaults(python, folder):
    """On this machine, which is not a node, every check has a result and none raises an error."""
    report = folder / "report"
    suite = run(python, "-c", "from rpiomega.health.verify import checks; print(checks.FOLDER)", cwd=folder).strip()
    assert not suite.startswith(str(ROOT))
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", suite, f"--rootdir={suite}"]
    only = "the_hostname_is_correct or all_configured_packages or the_secrets_folder or the_journal"
    command += ["-k", only, "--hosts=local://", f"--report={report}"]
    done = subprocess.run(
        [str(word) for word in command],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=commands.TIMEOUT,
        check=False,
    )
    assert report.exists(), done.stdout + done.stderr
    rows = {row["check"]: row for row in map(json.loads, report.read_text().splitlines())}
    assert len(rows) == 5, done.stdout
    assert {row["node"] for row in rows.values()} == {OWN}
    assert rows["the_hostname_is_correct"]["result"] == "ok"
    assert not [row for row in rows.values() if "Error" in row["message"]]
