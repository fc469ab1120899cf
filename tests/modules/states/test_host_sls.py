"""The states for packages, clock, journal, swap, updates and the master's caches, under the site's options.

Uses Salt's renderer and compiler with the master's pillar. Only single files are written, to temporary directories.
"""

import datetime
import fcntl
import ipaddress
import itertools
import os
import pathlib
import re
import shlex
import shutil
import subprocess

import pytest
import salt.config
import salt.loader
from public_keys import public_key

from omega.board import security_updates
from omega.board.network import address_ranges, wireguard

ROOT = pathlib.Path(__file__).resolve().parents[3]
NODES = {
    "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"address": "10.0.0.2", "roles": ["manager"], "packages": ["htop"]},
    "pi3": {"address": "10.0.0.3"},
}


@pytest.fixture
def minion(tmp_path, machine_grains):
    """Salt's execution modules on a node: `minion("pi2", time={…})`."""

    def minion(minion_id="pi1", grains=(), **site):
        opts = salt.config.minion_config(None)
        opts.update(
            id=minion_id,
            file_client="local",
            root_dir=str(tmp_path),
            cachedir=str(tmp_path / "cache"),
            extension_modules=str(tmp_path / "extmods"),
            module_dirs=[str(ROOT)],
            file_roots={"base": [str(ROOT / "salt")]},
            pillar={"rpiomega": {"cluster": "omega", "nodes": NODES, **site}},
        )
        opts["grains"] = {**machine_grains, "id": minion_id, "virtual": "physical", **dict(grains)}
        return salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))

    return minion


@pytest.fixture
def render(minion):
    """Compile one SLS for a node: `render("time", "pi2", time={…})` gives `{ID: {option: value}}`."""

    def render(sls, minion_id="pi1", grains=(), **site):
        low = minion(minion_id, grains, **site)["state.show_low_sls"](sls)
        assert all(isinstance(chunk, dict) for chunk in low), low
        return {chunk["__id__"]: chunk for chunk in low}

    return render


def test_the_admins_keys_are_managed_only_if_the_site_lists_some(minion, render):
    assert render("admins") == {}
    key = public_key("Zoë: #1")
    node = minion(users={"admin": "nobody", "authorized_keys": [key]})
    (result,) = node["state.sls"]("admins", test=True).values()
    assert result["changes"] == {"added": [key], "revoked": []}


@pytest.mark.parametrize(("limit", "seconds"), [(None, 15), (16, 16), (0, 60), (2046, 60)])
def test_the_watchdog_stays_within_the_limit_of_its_driver(render, tmp_path, limit, seconds):
    if limit is not None:
        (tmp_path / "max_timeout").write_text(f"{limit}\n")
    watchdog = {"device": str(tmp_path), "container_mark": str(tmp_path / "absent")}
    config = render("watchdog", watchdog=watchdog)["watchdog.config"]
    assert f"RuntimeWatchdogSec={seconds}" in config["contents"].splitlines()


def test_no_watchdog_is_armed_from_a_container_or_against_the_site(render, tmp_path):
    watchdog = {"device": str(tmp_path), "config": str(tmp_path / "drop-in")}
    assert render("watchdog", watchdog={**watchdog, "container_mark": __file__}) == {}
    (tmp_path / "drop-in").touch()
    assert list(render("watchdog", watchdog=watchdog, system={"watchdog": False})) == ["watchdog.clean.config"]


@pytest.mark.parametrize(("total", "megabytes"), [(430, 86), (8000, 208)])
def test_the_reserve_is_what_the_services_keep_and_at_most_a_fifth_of_the_memory(minion, total, megabytes):
    low = minion(grains={"mem_total": total})["state.show_low_sls"]("memory")
    settings = {chunk["name"].split("/")[4]: chunk["contents"].splitlines()[1:] for chunk in low if "contents" in chunk}
    assert settings["system.slice.d"] == ["[Slice]", f"MemoryMin={megabytes}M"]
    assert [settings[unit][0] for unit in ("ssh.service.d", "init.scope.d")] == ["[Service]", "[Scope]"]


def test_packages_come_from_formula_site_role_and_node(render):
    site = {"packages": {"extra": ["tmux"], "roles": {"manager": ["jq"], "worker": ["iotop"]}}}
    wanted = {name: set(render("packages", name, **site)["packages.extra"]["pkgs"]) for name in NODES}
    own = {"tmux", "jq", "iotop", "htop"}
    assert {name: found & own for name, found in wanted.items()} == {
        "pi1": {"tmux", "jq"},
        "pi2": {"tmux", "jq", "htop"},
        "pi3": {"tmux", "iotop"},
    }
    assert all("git" in render("packages", name, **site)["packages.development"]["pkgs"] for name in NODES)


def test_each_node_has_its_own_schedule_and_reboots_are_staggered(render):
    updates, reboots = [], []
    for name in NODES:
        found = render("upgrades", name, upgrades={"security": True, "reboot": True, "start": "23:30", "gap": 20})
        updates.append(re.search(r"^OnCalendar=\*-\*-\* (\S+)$", found["upgrades.time"]["contents"], re.MULTILINE)[1])
        reboots.append(found["upgrades.reboot.timer"]["context"]["at"])
    assert updates == ["23:30", "23:50", "00:10"]
    assert reboots == ["23:40", "00:00", "00:20"]


def test_updates_keep_edited_configuration_files_and_manual_apt_still_prompts(render, tmp_path):
    found = render("upgrades", "pi1", upgrades={"security": True})
    path = found["upgrades.conffiles"]["name"]
    assert f"Environment=APT_CONFIG={path}\n" in found["upgrades.conffiles.unit"]["contents"]
    (tmp_path / "apt.conf").write_text(found["upgrades.conffiles"]["contents"])
    settings = {"APT_CONFIG": str(tmp_path / "apt.conf"), "PATH": os.environ["PATH"]}
    shown = subprocess.run(["apt-config", "dump"], env=settings, capture_output=True, text=True, check=True).stdout
    # unattended-upgrades checks for these options before it skips a package with an edited file.
    assert 'DPkg::Options:: "--force-confold";' in shown
    gone = render("upgrades", "pi1", upgrades={"security": False})["upgrades.conffiles"]
    assert gone["fun"] == "absent"
    assert gone["name"] in (found["upgrades.conffiles.unit"]["name"], path)


@pytest.mark.parametrize(
    ("state", "stamp", "days"), [("conffiles.unit", "upgrade-stamp", 1), ("lists.unit", "update-stamp", 3)]
)
def test_a_daily_job_of_apt_that_has_not_renewed_its_stamp_has_failed(render, tmp_path, state, stamp, days):
    unit = render("upgrades", upgrades={"security": True})[f"upgrades.{state}"]["contents"]
    command = re.search("^ExecStopPost=(.*)$", unit, re.MULTILINE)[1].replace(security_updates.STAMPS, str(tmp_path))

    def after_a_run():
        subprocess.run(shlex.split(command), check=True)
        return security_updates.failing_since(str(tmp_path))

    first = after_a_run()  # it has never succeeded
    assert first
    last_success = datetime.datetime.now() - datetime.timedelta(days=days)
    (tmp_path / stamp).touch()
    os.utime(tmp_path / stamp, (last_success.timestamp(),) * 2)
    assert after_a_run() == first
    (tmp_path / stamp).touch()
    assert not after_a_run()

    disabled = render("upgrades", upgrades={"security": False})
    assert disabled["upgrades.failures"]["fun"] == "absent"


def test_caches_are_used_only_if_configured(render):
    found = render("packages")
    assert found["packages.proxy"]["fun"] == "absent"
    assert "packages.cache" not in found


def test_the_cache_is_the_masters_and_asks_the_sites_proxy(render):
    site = {"cache": {"packages": True}, "sources": {"apt_proxy": "http://10.0.0.9:3142"}}
    assert "Proxy: http://10.0.0.9:3142" in render("packages", **site)["packages.cache.config"]["contents"]
    worker = render("packages", "pi3", **site)
    assert "packages.cache" not in worker
    assert worker["packages.proxy.probe"]["context"] == {"address": "10.0.0.1", "port": 3142}


def test_the_image_cache_on_the_master_comes_before_other_mirrors(render):
    found = render("docker", "pi3", docker={"mirrors": ["http://mirror.example"]}, cache={"images": True})
    assert "['http://10.0.0.1:5000', 'http://mirror.example']" in str(found)


def test_the_image_cache_runs_from_a_package_or_from_an_image(render):
    package = render("image_cache", cache={"images": True})
    assert package["image_cache.service"]["name"] == "docker-registry"
    image = render("image_cache", cache={"images": True, "image": "registry:3"})
    assert image["image_cache.container"]["name"] == "rpiomega-image-cache"
    assert "image_cache.service" not in image
    assert image["image_cache.config"]["dataset"] == package["image_cache.config"]["dataset"]
    assert not any(name.startswith("image_cache") for name in render("image_cache"))


def test_journal_storage_follows_the_site(render):
    assert "Storage=persistent" in render("journal")["journal.config"]["contents"].split()
    assert render("journal", journal={"storage": "keep"})["journal.config"]["fun"] == "absent"
    lines = render("journal", journal={"storage": "volatile", "max_use": "32M"})["journal.config"]["contents"].split()
    assert {"Storage=volatile", "RuntimeMaxUse=32M", "SystemMaxUse=32M"} <= set(lines)
    unmanaged = render("journal", journal={"storage": "keep", "max_use": "32M"})
    assert "Storage" not in unmanaged["journal.config"]["contents"]


@pytest.mark.parametrize("original", ["ENABLED=true\nSIZE=50M\n", "ENABLED=false\n"])
def test_armbians_ramlog_is_off_while_the_journal_is_persistent(minion, tmp_path, original):
    (ramlog := tmp_path / "armbian-ramlog").write_text(original)

    def apply(state_id, sls, **journal):
        (result,) = minion(journal={"ramlog": str(ramlog), **journal})["state.sls_id"](state_id, sls).values()
        assert result["result"], result
        return subprocess.check_output(["sh", "-c", f". {ramlog}; printf $ENABLED"], text=True)

    assert apply("journal.ramlog", "journal") == "false"
    apply("journal.ramlog", "journal", storage="keep")
    assert ramlog.read_text() == original
    apply("journal.ramlog", "journal")
    apply("journal.clean.ramlog", "journal.clean")
    assert ramlog.read_text() == original


@pytest.mark.parametrize("virtual", ["physical", "container"])
def test_a_container_leaves_clock_and_swap_to_its_host(render, virtual):
    grains = {"virtual": virtual}.items()
    clock = render("time", grains=grains, time={"servers": ["10.0.0.8"]})["time.service"]
    assert clock["fun"] == ("enabled" if virtual == "container" else "running")
    assert ("swap.service" in render("swap", grains=grains, system={"swap": "zram"})) is (virtual == "physical")


@pytest.mark.parametrize(
    ("archive", "source"), [("~/a/c.tar", "salt://c.tar"), ({"arm64": "a/c.tar"}, {"arm64": "salt://c.tar"})]
)
def test_consul_archives_come_from_the_master(render, archive, source):
    assert render("consul", "pi3", consul={"archive": archive})["consul.image"]["archive"] == source


def test_the_wait_for_the_clock_restarts_timesyncd_once_the_link_is_up(render, monkeypatch, tmp_path):
    real = os.path.isfile
    monkeypatch.setattr(os.path, "isfile", lambda path: "/usr/sbin/" not in str(path) and real(path))
    drop_in = render("time")["time.wait.timeout"]["contents"]
    # Each `sleep` advances the link: no address, an address without carrier, up.
    (tmp_path / "routes").touch()
    programs = {
        "ip": "cat routes",
        "sleep": 'if [ -s routes ]; then echo "10.0.0.0/24"; else echo "10.0.0.0/24 linkdown"; fi > new; mv new routes',
        "systemctl": 'echo "$* with $(cat routes)"',
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    commands = "\n".join(re.findall(r"^ExecStartPre=-?(.*)", drop_in, re.MULTILINE))
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    output = subprocess.check_output(["sh", "-c", commands], cwd=tmp_path, env=environment, text=True, timeout=20)
    assert output == "try-restart systemd-timesyncd.service with 10.0.0.0/24\n"
    assert "TimeoutStartSec=45" in drop_in.splitlines()


@pytest.mark.parametrize("program", ["chronyd", "ntpd"])
def test_the_installed_clients_get_the_sites_servers_or_are_reported(render, monkeypatch, program):
    real = os.path.isfile
    there = f"/usr/sbin/{program}"
    monkeypatch.setattr(os.path, "isfile", lambda path: path == there or ("/usr/sbin/" not in str(path) and real(path)))
    servers = render("time", time={"servers": ["10.0.0.8"]})["time.servers"]
    if program == "chronyd":
        assert servers["contents"].splitlines()[-1] == "server 10.0.0.8 iburst"
    else:
        assert servers["fun"] == "fail_without_changes"
        assert servers["comment"].startswith("pi1 keeps its clock with ntpd")


@pytest.fixture
def zram(tmp_path):
    """A node's zram-generator.conf, as the site's setting and as a path."""
    path = tmp_path / "zram-generator.conf"
    return {"config": str(path)}, path


@pytest.mark.parametrize("wanted", ["off", "keep"])
def test_removed_zram_is_stopped_and_disabled(render, zram, wanted):
    swap, path = zram
    path.write_text(render("swap", swap=swap, system={"swap": "zram"})["swap.config"]["contents"])
    found = render("swap", swap=swap, system={"swap": wanted})
    assert (found["swap.service"]["fun"], found["swap.service"]["name"]) == ("dead", "systemd-zram-setup@zram0")
    assert (found["swap.config"]["fun"], found["swap.config"]["name"]) == ("absent", str(path))
    assert found["swap.service"]["order"] < found["swap.config"]["order"]
    assert "swap.service" not in render(
        "swap", swap=swap, system={"swap": wanted}, grains={"virtual": "container"}.items()
    )


def test_unmanaged_swap_is_untouched(render, zram):
    swap, path = zram
    assert render("swap", swap=swap) == render("swap", swap=swap, system={"swap": "off"}) == {}
    path.write_text("[zram0]\nzram-size = ram\n")
    assert render("swap", swap=swap, system={"swap": "off"}) == {}


@pytest.mark.parametrize(
    ("at", "now", "due"),
    [
        ("02:15", "02:15", True),
        ("02:15", "02:19", True),
        ("02:15", "02:20", False),
        ("02:15", "02:14", False),
        ("08:09", "09:08", False),
        ("23:58", "00:01", True),
        ("00:01", "23:58", False),
    ],
)
def test_a_reboot_is_due_at_the_nodes_own_time_only(tmp_path, at, now, due):
    (tmp_path / "date").write_text(f"#!/bin/sh\necho {now}\n")
    (tmp_path / "date").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "DOCKER_HOST": f"unix://{tmp_path}/none"}
    command = ["sh", ROOT / "salt/upgrades/files/can-reboot", at]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    next_question = "no reboot: the state of this node in the swarm is unknown"
    assert (next_question if due else f"no reboot: it is {now}, this node reboots at {at}\n") in done.stderr


class Updates:
    """The effect of the state `upgrades` on a node's apt; `present`: whether unattended-upgrades is installed."""

    def __init__(self, minion, path, monkeypatch):
        self.minion, self.path, self.present = minion, path, False
        self.image = ""  # the apt settings that come with the image
        real = os.path.isfile
        own = "/usr/bin/unattended-upgrade"
        monkeypatch.setattr(os.path, "isfile", lambda path: self.present if path == own else real(path))

    def applied(self, **upgrades):
        """Write the file as the state does; return what apt-config reads in it, besides the distribution's own."""
        modules = self.minion(upgrades={"config": str(self.path), **upgrades})
        (result,) = modules["state.sls_id"]("upgrades.config", "upgrades").values()
        assert result["result"], result
        package = 'APT::Periodic::Unattended-Upgrade "1";\n' if self.present else ""
        empty = self.path.with_name("none")
        empty.mkdir(exist_ok=True)
        joined = self.path.with_name("joined")
        joined.write_text(f'Dir::Etc::parts "{empty}";\n{self.image}{package}{self.path.read_text()}')
        settings = {"APT_CONFIG": str(joined), "PATH": os.environ["PATH"]}
        command = ["apt-config", "dump"]
        shown = subprocess.run(command, env=settings, capture_output=True, text=True, check=True).stdout
        return {line.split()[0]: line.split('"')[1] for line in shown.splitlines() if "::: " not in line}, shown


@pytest.fixture
def updates(minion, tmp_path, monkeypatch):
    return Updates(minion, tmp_path / "60rpiomega-upgrades", monkeypatch)


PERIODIC = "APT::Periodic::Unattended-Upgrade"


@pytest.mark.parametrize("present", [False, True], ids=["installed by the state", "preinstalled"])
def test_disabling_updates_restores_the_original_configuration(updates, present):
    updates.present = present
    before, _ = updates.applied(security=False)
    assert before.get(PERIODIC) == ("1" if present else None)
    during, _ = updates.applied()
    assert during[PERIODIC] == "1"
    updates.present = True
    during, _ = updates.applied(security=True, hold=["linux-*"])
    after = [updates.applied(security=False)[0] for _ in range(2)]
    assert [found[PERIODIC] for found in after] == ["1" if present else "0"] * 2


def test_updates_run_on_armbian_which_disables_apts_daily_job(updates):
    updates.image = 'APT::Periodic::Enable "0";\n'
    settings, shown = updates.applied(security=True)
    assert settings["APT::Periodic::Enable"] == "1"
    assert "origin=Armbian," not in shown, "the running kernel would lose its modules"
    assert 'Origins-Pattern:: "origin=Armbian,' in updates.applied(reboot=True)[1]
    assert updates.applied(security=False)[0]["APT::Periodic::Enable"] == "0"


def test_the_package_that_up_has_installed_does_not_count_as_the_owners(updates):
    shutil.copy(ROOT / "salt/upgrades/files/preinstalled.conf", updates.path)
    updates.present = True
    assert updates.applied()[0][PERIODIC] == "1"
    assert updates.applied(security=False)[0][PERIODIC] == "0"


def test_by_default_an_update_restarts_neither_the_board_nor_a_service(updates, render):
    settings, _ = updates.applied()
    assert (settings[PERIODIC], settings["Unattended-Upgrade::Automatic-Reboot"]) == ("1", "false")
    states = render("upgrades")
    assert "upgrades.reboot.timer" not in states
    assert "Environment=NEEDRESTART_SUSPEND=1" in states["upgrades.conffiles.unit"]["contents"].splitlines()


def test_the_services_behind_apts_timers_are_unmasked(minion):
    low = minion(upgrades={"security": True})["state.show_low_sls"]("upgrades")
    unmasked = {chunk["name"] for chunk in low if chunk["fun"] == "unmasked"}
    assert unmasked == {f"{job}.{kind}" for job in ("apt-daily", "apt-daily-upgrade") for kind in ("timer", "service")}


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Replace a program by a shell script: `program("findmnt", "echo tmpfs")`."""
    folder = tmp_path / "programs"
    folder.mkdir()
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)

    def replace(name, script):
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)

    return replace


@pytest.mark.parametrize(
    ("release", "covered"),
    [
        ("v=13,o=Debian,a=stable-security,n=trixie-security,l=Debian-Security,c=main,b=arm64", True),
        ("o=Raspbian,a=stable,n=trixie,l=Raspbian,c=main,b=armhf", True),
        ("v=13.1,o=Debian,a=stable,n=trixie,l=Debian,c=main,b=arm64", False),
        ("v=12,o=Debian,a=oldstable-security,n=bookworm-security,l=Debian-Security,c=main,b=arm64", False),
        ("o=Armbian,a=trixie,n=trixie,l=Armbian,c=main,b=arm64", False),
    ],
)
def test_updates_need_a_source_with_the_distributions_security_fixes(minion, program, release, covered):
    program(
        "apt-cache", f"echo ' 100 /var/lib/dpkg/status\n     release a=now\n 500 http://mirror\n     release {release}'"
    )
    program("apt-get", "true")
    modules = minion(grains={"oscodename": "trixie"}.items(), upgrades={"security": True})
    (result,) = modules["state.sls_id"]("upgrades.origins", "upgrades").values()
    assert result["result"] is covered, result


@pytest.mark.parametrize(
    ("mount", "persists"), [("ext4 /dev/mmcblk0p1", True), ("ext4 /dev/zram1", False), ("tmpfs log2ram", False)]
)
def test_a_persistent_journal_is_refused_while_var_log_is_in_memory(render, program, mount, persists):
    program("findmnt", f"echo {mount}")
    requested = render("journal", journal={"storage": "persistent"}).get("journal.on_disk", {"result": True})
    assert requested["result"] is persists
    by_default = render("journal").get("journal.on_disk", {"result": True})
    assert (by_default["result"], "warnings" not in by_default) == (True, persists)


def test_wifi_power_saving_is_switched_off_now_and_at_each_boot(minion, program, tmp_path):
    """`iw` is a fake: no test machine has a radio."""
    (tmp_path / "net/wlan0/wireless").mkdir(parents=True)
    (tmp_path / "net/eth0").mkdir()
    (setting := tmp_path / "wlan0").write_text("on")
    program("iw", f'cd {tmp_path}; case $3 in get) echo "Power save: $(cat $2)";; set) echo $5 > $2;; esac')
    rule, config = tmp_path / "udev.rules", tmp_path / "nm.conf"
    modules = minion(wifi={"interfaces": f"{tmp_path}/net", "udev_rule": str(rule), "network_manager": str(config)})
    modules["state.sls_id"]("wifi.config", "wifi")
    assert "set power_save off" in rule.read_text()
    assert "wifi.powersave=2" in config.read_text().splitlines()

    chunks = modules["state.show_low_sls"]("wifi")
    assert chunks[0]["__id__"] == "packages.dpkg", "apt refuses to work after an interrupted installation"
    (chunk,) = [chunk for chunk in chunks if "power_save" in chunk["__id__"]]
    runs = [modules["state.single"]("cmd.run", chunk["name"], stateful=chunk["stateful"]) for _ in range(2)]
    assert [bool(result["changes"]) for run in runs for result in run.values()] == [True, False]
    assert setting.read_text() == "off\n"


@pytest.mark.parametrize("upgrades", [{}, {"security": False}], ids=str)
def test_docker_and_salt_are_always_excluded_from_upgrades(updates, upgrades):
    updates.present = True
    _, shown = updates.applied(**upgrades)
    held = re.findall(r'^Unattended-Upgrade::Package-Blacklist:: "(.*)";$', shown, re.MULTILINE)
    for name in ("docker.io", "docker-ce", "containerd.io", "runc", "salt-minion"):
        assert any(re.match(pattern, name) for pattern in held), (name, held)


@pytest.fixture
def can_reboot(tmp_path):
    """Call can-reboot with this program as the docker command; None: there is none."""

    def call(program, timeout=20, run="/none"):
        probe = tmp_path / "can-reboot"
        text = (ROOT / "salt/upgrades/files/can-reboot").read_text()
        assert "\ntimeout=60 " in text
        text = text.replace("\nrun=/run/rpiomega\n", f"\nrun={run}\n")
        probe.write_text(text.replace("\ntimeout=60 ", f"\ntimeout={timeout} "))
        folder = tmp_path / "bin"
        folder.mkdir(exist_ok=True)
        for name in ("sh", "grep", "timeout", "cat", "sleep", "stat"):
            (folder / name).unlink(missing_ok=True)
            (folder / name).symlink_to(shutil.which(name))
        (folder / "docker").unlink(missing_ok=True)
        if program is not None:
            (folder / "docker").write_text(f"#!/bin/sh\n{program}\n")
            (folder / "docker").chmod(0o755)
        environment = {"PATH": str(folder)}
        return subprocess.run(["sh", probe], env=environment, capture_output=True, text=True, check=False, timeout=60)

    return call


@pytest.mark.parametrize("path", ["backup/lock", "upgrade/lock", "deployments/shop", "serving", "apps/shop/lock"])
def test_no_node_reboots_during_a_backup_or_an_update(can_reboot, short_folder, path):
    lock = short_folder / path
    lock.parent.mkdir(parents=True, exist_ok=True)
    with lock.open("w") as handle:
        assert can_reboot("echo active false", run=short_folder).returncode == 0
        fcntl.flock(handle, fcntl.LOCK_EX)
        done = can_reboot("echo active false", run=short_folder)
        assert (done.returncode, done.stdout) == (1, "")
        assert "no reboot" in done.stderr
    assert can_reboot("echo active false", run=short_folder).returncode == 0


# What `docker info --format` prints, and its exit code, where the engine answers and where it does not.
@pytest.mark.parametrize(
    ("prints", "code", "said"),
    [
        ("active false", 0, ""),
        ("inactive false", 0, ""),
        ("locked false", 0, "is locked false"),
        ("pending true", 0, "is pending true"),
        ("error false", 0, "is error false"),
        ("", 1, "is unknown"),
        ("", 0, "is unknown"),
        (" false", 0, "is unknown"),
        (" false", 1, "is unknown"),
        ("<no value> <no value>", 0, "is unknown"),
        ("active true", 1, "is unknown"),
    ],
)
def test_a_node_reboots_only_if_the_swarm_state_is_known(can_reboot, prints, code, said):
    done = can_reboot(f"echo '{prints}'; exit {code}")
    assert (done.returncode, said in done.stderr, bool(done.stderr)) == (int(bool(said)), True, bool(said))


MANAGER = 'if [ "$1" = info ]; then echo active true; exit; fi; '


@pytest.mark.parametrize(
    ("lists", "said"),
    [
        ("case $* in *maintenance*) ;; *) echo 'a Ready Leader'; echo 'b Ready Reachable';; esac", ""),
        (
            "echo 'a Ready Leader'; echo 'b Down Unreachable'; echo 'c Ready Unreachable'",
            "missing: b Down Unreachable c",
        ),
        ("exit 1", "no leader"),
        ("true", "missing"),
        (
            'case "$*" in *maintenance*) echo b;; *) echo "a Ready Leader"; echo "b Ready Reachable";; esac',
            "maintenance: b",
        ),
    ],
)
def test_a_manager_reboots_only_if_all_others_are_reachable(can_reboot, lists, said):
    done = can_reboot(MANAGER + lists)
    assert (done.returncode, said in done.stderr) == (int(bool(said)), True)
    assert done.stderr.count("\n") == int(bool(said))


@pytest.mark.parametrize("program", [None, "exec sleep 600", f"{MANAGER}exec sleep 600"])
def test_a_missing_or_hung_docker_command_ends_the_reboot_check(can_reboot, program):
    done = can_reboot(program, timeout=1)
    assert done.returncode == 1
    assert "no reboot: " in done.stderr


@pytest.mark.parametrize("images", [True, False])
def test_the_firewall_closes_the_cache_port_only_if_the_cache_runs(render, images):
    context = render("firewall", "pi2", cache={"images": images})["firewall.ruleset"]["context"]
    assert (5000 in context["master_ports"]) == images


@pytest.mark.parametrize("block", ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"])
def test_the_default_address_ranges_avoid_the_lan_the_clouds_and_each_other(render, block):
    lan = ipaddress.ip_network(block)
    nodes = {"pi1": {"address": str(lan[5]), "roles": ["master", "manager"]}}
    states = render("docker,firewall,swarm", nodes=nodes)
    bridges = [pool["base"] for pool in states["docker.config"]["defaults"]["default-address-pools"]]
    (overlays,) = states["swarm.initialized"]["default_addr_pool"]
    tunnel = wireguard.tunnel_network({"nodes": nodes})
    assert address_ranges.for_lan(str(lan[5])) == address_ranges.AddressRanges(tunnel, bridges, overlays)

    (admitted,) = states["firewall.ruleset"]["context"]["pools"]
    assert int(admitted["network"], 16) == int(ipaddress.ip_network(overlays).network_address)

    clouds = [ipaddress.ip_network("172.31.0.0/16"), ipaddress.ip_network("10.128.0.0/9")]
    ours = [ipaddress.ip_network(text) for text in (tunnel, *bridges, overlays)]
    assert all(network.is_private for network in ours)
    for first, second in [*itertools.combinations(ours, 2), *itertools.product(ours, [lan, *clouds])]:
        assert not first.overlaps(second)


def test_the_firewall_knows_the_swarms_pools_as_docker_reads_them(render):
    context = render("firewall", swarm={"default_addr_pool": ["172.28.1.5/15"]})["firewall.ruleset"]["context"]
    assert context["pools"] == [{"network": "0xac1c0000", "mask": "0xfffe0000"}]


def test_the_firewall_does_not_take_the_owners_bridge_for_dockers(render):
    interfaces = {"ip4_interfaces": {"eth0": [], "br-lan": [], "br-0123456789ab": []}}
    assert render("firewall", grains=interfaces)["firewall.ruleset"]["context"]["other_bridges"] == ["br-lan"]


def test_the_registry_for_built_images_is_absent_before_the_first_build(render):
    assert render("registry") == {}
