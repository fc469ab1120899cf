"""A lived-in cluster that the wheel of an earlier release has set up. It starts from a save."""

import shutil
import time

from lab_cluster import InstalledCluster

from rpiomega_lab import diary, engine, household, lifecycle, remote
from tests import restic_program, saved_labs

# The first and the last release, with the numbers of their labs' subnets.
RELEASES = {"49c39899": 8, "194d12c4": 9}
FILMS = "films"
LIBRARY = "/srv/films"
FILMS_PROJECT = """\
name: films
services:
  web:
    image: {image}
    command: busybox httpd -f -p 8000 -h /data
    expose: [8000]
    restart: always
    stop_grace_period: 1s
    volumes: ["data:/data", "/srv/films:/films"]
    labels: {{rpiomega.data: "shared:/films"}}
volumes:
  data:
"""
FIRST_IMAGE, SECOND_IMAGE = "python:3-slim", "eclipse-mosquitto:2"


class Workstation(InstalledCluster):
    """An installed `rpiomega` that uses the lab's site file, and this machine's restic."""

    @property
    def environment(self):
        return super().environment | {
            "RPIOMEGA_SITE": str(self.lab.site_file),
            "RPIOMEGA_RESTIC": str(restic_program.path()),
        }

    @property
    def backed_up(self):
        """A time after the earlier release's last backup."""
        return (self.lab.folder / "backed-up").read_text()

    @property
    def films(self):
        """The Compose file of FILMS."""
        return self.lab.folder / "files" / FILMS / "compose.yml"

    def write_page(self, text):
        self.must("exec", FILMS, "web", "--", "sh", "-c", f"echo {text} > /data/index.html")

    def read_page(self):
        return self.must("exec", FILMS, "web", "--", "cat", "/data/index.html").strip()

    def expect_the_writes_of_the_backup(self):
        shutil.copy(self.lab.folder / "ledger-of-the-backup", self.lab.folder / f"{household.APP}-ledger.json")


def lab_name(commit):
    return f"update{commit}"


def start(commit, program):
    """Return the cluster of a release, whose command is `program`."""
    # The first release refuses the netplan files of Raspberry Pi OS trixie.
    blank = saved_labs.blank(lab_name(commit), RELEASES[commit], nodes=3, ingress=True, b2=True, stack="networkd")

    def workstation(lab):
        cluster = Workstation(lab, program)
        cluster.plain_commands = ()  # the earlier release's output is not under test
        return cluster

    def build():
        return _set_up(workstation(lifecycle.up(engine.connect(), blank, print)))

    cluster = workstation(saved_labs.start(blank.name, saved_labs.recipe_of(blank, __file__), build))
    cluster.wait_for_minions()
    cluster.wait_healthy()
    household.check(cluster.lab)
    return cluster


def _set_up(cluster):
    """Deploy two apps, a stack and a replicated app; back up, and print a kit."""
    cluster.edit_site(replication={"size": "1G", "interval": 10})
    cluster.set_up()
    cluster.must("deploy", diary.prepare(cluster.lab))
    cluster.deploy()
    _update_and_move_films(cluster)
    cluster.write_page("backed-up")
    cluster.must("backup", "now")
    cluster.must("backup", "kit", "--out", cluster.kit)
    cluster.must("backup", "kit", "--check", cluster.kit)
    shutil.copy(cluster.lab.folder / f"{household.APP}-ledger.json", cluster.lab.folder / "ledger-of-the-backup")
    cluster.write_page("only-copy")
    cluster.must("restore", "app", FILMS, "--yes")
    (cluster.lab.folder / "backed-up").write_text(time.strftime("%Y-%m-%d %H:%M:%S"))
    return cluster.lab


def _update_and_move_films(cluster):
    _, first_node, second_node = cluster.names
    remote.run_everywhere(cluster.lab, f"sudo mkdir -p {LIBRARY} && echo film | sudo tee {LIBRARY}/one.mkv")
    cluster.films.parent.mkdir(parents=True)
    cluster.films.write_text(FILMS_PROJECT.format(image=FIRST_IMAGE))
    options = ("--node", first_node, "--ingress", "cinema:8000", "--update", "auto", "--allow", "all", "--yes")
    cluster.must("deploy", str(cluster.films), *options)
    cluster.wait_for_first_backups(FILMS)
    cluster.write_page("before-the-move")
    cluster.must("move", FILMS, "--to", second_node, "--yes")
    cluster.wait_for_first_backups(FILMS)
    cluster.write_page("first-version")
    cluster.films.write_text(FILMS_PROJECT.format(image=SECOND_IMAGE))
    cluster.must("deploy", str(cluster.films), "--new-data-path", "--yes")
    cluster.wait_for_first_backups(FILMS)
