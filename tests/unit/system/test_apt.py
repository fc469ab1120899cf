"""The errors of apt and dpkg are passed on in one line with a hint, for this system's programs and for apt 3."""

import subprocess
import tempfile

import apt_box
import pytest

from omega.system import apt

PAST = 1_600_000_000


@pytest.fixture(scope="module")
def gpg():
    with tempfile.TemporaryDirectory() as home:
        made = apt_box.Gpg(home)
        made.good, made.other = made.make("good"), made.make("other")
        made.expired = made.make("expired", past=PAST)
        yield made
        made.close()


@pytest.fixture
def box(tmp_path, gpg):
    """A real apt; box.source(signer, key, ...) gives it the repository `file:.../www`."""
    made = apt_box.Box(tmp_path / "board")
    made.www = tmp_path / "www"

    def source(signer, key=None, suite="trixie", **fields):
        apt_box.publish(made.www, gpg, signer, suite, **fields)
        keyring = made.apt / "keyrings/vendor.gpg"
        keyring.write_bytes(gpg.export(key or signer))
        (made.parts / "vendor.list").write_text(f"deb [signed-by={keyring}] file:{made.www} {suite} stable\n")

    made.source = source
    return made


def assert_reported(output, named, hinted=""):
    message, hint = apt.explain(output)
    assert "\n" not in message + hint
    assert named in message
    assert hint and hinted in hint


def test_an_expired_key(box, gpg):
    box.source(gpg.expired)
    assert box.update() == ""
    gpg("--faked-system-time", str(PAST + 60), "--quick-set-expire", gpg.expired, "1d")
    (box.apt / "keyrings/vendor.gpg").write_bytes(gpg.export(gpg.expired))
    assert_reported(box.update(), f"file:{box.www}", "/etc/apt/keyrings")


def test_an_untrusted_key(box, gpg):
    box.source(gpg.other, gpg.good)
    assert_reported(box.update(), gpg.other[-16:], "fingerprint")


def test_changed_release_info(box, gpg):
    box.source(gpg.good, Origin="one")
    assert box.update() == ""
    box.source(gpg.good, Origin="two")
    assert_reported(box.update(), "'Origin'", "--allow-releaseinfo-change")


def test_a_clock_that_is_behind(box, gpg):
    box.source(gpg.good, Date="Sat, 01 Jan 2044 00:00:00 UTC")
    assert_reported(box.update(), f"file:{box.www}", "timedatectl")


def test_an_unreachable_host(box):
    (box.parts / "vendor.list").write_text("deb http://127.0.0.1:9/debian trixie main\n")
    assert_reported(box.update(), "http://127.0.0.1:9/debian", "sources.apt_proxy")


def test_an_error_without_a_specific_hint(box):
    (box.parts / "a.list").write_text("nonsense\n")
    assert_reported(box.update(), f"{box.parts}/a.list")


def test_an_unmet_dependency_is_named():
    output = (
        "The following packages have unmet dependencies:\n"
        " docker-ce : Depends: containerd.io (>= 2.1.5) but 1.7.28 is to be installed\n"
        "E: Unable to correct problems, you have held broken packages.\n"
    )
    assert_reported(output, "docker-ce : Depends: containerd.io (>= 2.1.5)")


# Printed by apt 3.0.3 of trixie, whose verifier is sqv, for repositories as above.
SQV = "Sub-process /usr/bin/sqv returned an error code (1), error message is: "
KEY = "D621DF0A6B17749AA5EFA85F77D705EFF4412FCD"


@pytest.mark.parametrize(
    ("message", "hinted"),
    [
        (f"Signing key on {KEY} is bad:    The primary key is not live   because: Expired", "/etc/apt/keyrings"),
        (f'Signing key on {KEY} is bad:    Invalid key: "certificate is revoked"', "fingerprint"),
        (f"Missing key {KEY}, which is needed to verify signature.", "fingerprint"),
    ],
)
def test_apt_3_messages(message, hinted):
    output = (
        f"Err:1 https://a.example trixie InRelease\n  {SQV}{message}\nReading package lists...\n"
        f"W: OpenPGP signature verification failed: https://a.example trixie InRelease: {SQV}{message}\n"
        "E: The repository 'https://a.example trixie InRelease' is not signed.\n"
    )
    assert_reported(output, KEY, hinted)


# -- dpkg ---------------------------------------------------------------------------------------------------


@pytest.fixture
def dpkg(tmp_path, monkeypatch):
    """A dpkg with a root of its own; dpkg.package(version, text): a package with `text` as its configuration file."""
    for folder in ("root", "admin/info", "admin/updates"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "admin/status").touch()
    monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path / "admin"))
    monkeypatch.setenv("DPKG_ROOT", str(tmp_path / "root"))

    def package(version, text):
        tree = tmp_path / f"tree-{version}"
        (tree / "DEBIAN").mkdir(parents=True)
        (tree / "etc").mkdir()
        (tree / "etc/minion").write_text(text)
        (tree / "DEBIAN/control").write_text(
            f"Package: keeper\nVersion: {version}\nArchitecture: all\nMaintainer: t <t@e.org>\nDescription: none\n"
        )
        (tree / "DEBIAN/conffiles").write_text("/etc/minion\n")
        subprocess.run(["dpkg-deb", "-Znone", "--build", tree, f"{tree}.deb"], check=True, capture_output=True)
        return f"{tree}.deb"

    def run(*arguments, command=("dpkg",)):
        return subprocess.run(
            [*command, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )

    run.package, run.file = package, tmp_path / "root/etc/minion"
    return run


def status(dpkg):
    return dpkg("-W", "-f", "${db:Status-Status} ${Version}", "keeper", command=("dpkg-query",)).stdout


def test_an_edited_configuration_file_stays_and_the_package_is_configured(dpkg):
    assert dpkg("-i", dpkg.package("1", "one\n")).returncode == 0
    dpkg.file.write_text("the owner's\n")
    newer = dpkg.package("2", "two\n")
    asked = dpkg("--no-force-confold", "-i", newer)  # this machine's own configuration may force it
    assert_reported(asked.stdout + asked.stderr, "conffile prompt")
    assert status(dpkg) == "unpacked 2"
    done = dpkg("--configure", "-a", command=apt.DPKG)
    assert done.returncode == 0, done.stderr
    assert (status(dpkg), dpkg.file.read_text()) == ("installed 2", "the owner's\n")
    # One that was not touched follows the package.
    dpkg.file.write_text("two\n")
    assert dpkg("-i", dpkg.package("3", "three\n"), command=apt.DPKG).returncode == 0
    assert dpkg.file.read_text() == "three\n"


def test_an_interrupted_dpkg_is_detected(dpkg, tmp_path):
    assert apt.interrupted() is False
    (tmp_path / "admin/updates/tmp.i").touch()
    assert apt.interrupted() is False
    (tmp_path / "admin/updates/0001").touch()
    assert apt.interrupted() is True


def test_a_script_that_fails_is_reported(dpkg, tmp_path):
    deb = dpkg.package("1", "one\n")
    script = tmp_path / "tree-1/DEBIAN/postinst"
    script.write_text("#!/bin/sh\nexit 3\n")
    script.chmod(0o755)
    subprocess.run(["dpkg-deb", "-Znone", "--build", tmp_path / "tree-1", deb], check=True, capture_output=True)
    done = dpkg("-i", deb)
    assert_reported(done.stdout + done.stderr, "keeper (--install)", "dpkg --configure -a")
