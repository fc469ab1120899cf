"""Turns a blank virtual Pi into a lived-in one: plain Compose, real programs, and projects that ignore rpiomega.

For a trial by hand, on a lab whose board NODE has no Docker yet:

    .venv/bin/python tests/lab/lived_in.py LAB NODE

lived_in_projects/ has the owner's files, except for the secrets, and lived_in_images/ the recipes of the images.
"""

import base64
import hashlib
import json
import shlex
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lived_in_writers as writers
from lived_in_writers import PASSWORDS

from omega.system import polling
from rpiomega_lab import cache, engine, image, pi, registry, state, vendor

SOURCES = Path(__file__).resolve().with_name("lived_in_projects")
FOLDER = "/home/pi/docker"
# In the order in which they can start.
PROJECTS = ("blog", "gitea", "mqtt", "logger", "uploads", "gallery", "proxy")
# No file says what these run. They start before the others, because nginx needs the wiki.
UNTIDY = ("shop", "scans", "recipes", "wiki")
SCANNED = f"{FOLDER}/scans/consume"
START_TIMEOUT = 180  # seconds

INSTALL_DOCKER = """
export DEBIAN_FRONTEND=noninteractive
mkdir -p /etc/apt/keyrings /etc/docker
/usr/lib/apt/apt-helper download-file {key_url} /etc/apt/keyrings/docker.asc
. /etc/os-release
echo "deb [signed-by=/etc/apt/keyrings/docker.asc] {uri}/debian $VERSION_CODENAME stable" \\
    > /etc/apt/sources.list.d/docker.list
echo '{daemon}' > /etc/docker/daemon.json
apt="apt-get -qq -o DPkg::Lock::Timeout=120 -o DPkg::Options::=--force-unsafe-io"
apt="$apt -o Acquire::http::Proxy={apt_proxy} -o Acquire::http::Proxy::{vendor}=DIRECT"
$apt update
$apt install -y --no-install-recommends docker-ce docker-ce-cli containerd.io docker-compose-plugin cron
usermod -aG docker pi
systemctl enable --now docker
"""
FURNISH = f"""
cd {FOLDER}
mkdir -p media/2019/empty mqtt/data proxy/certs shop/data scans/consume /srv/gitea
head -c 20M /dev/urandom > 'media/2019/Holiday in Köln.mp4'
echo private > media/2019/diary.txt
ln -s 2019 media/latest
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj '/CN=*.home.test' \\
    -keyout proxy/certs/home.key -out proxy/certs/home.crt
chown -R pi: .
chmod -R u=rwX,go=rX .
chmod 600 blog/.env logger/broker.env mqtt/config/passwd proxy/certs/home.key media/2019/diary.txt
chmod 2775 media/2019
chown 1001:100 media/2019/diary.txt
chown 1883:1883 mqtt/config/passwd mqtt/data
docker network create proxy
"""
# With the defaults of its file, the shop would be open to the network, run as root, and have a known password.
START_SHOP = f"""
install -d /opt/secrets
install -o pi -m 600 /dev/null /opt/secrets/shop.env
echo API_TOKEN={PASSWORDS["shop_token"]} > /opt/secrets/shop.env
cd {FOLDER}/shop
export SHOP_ADDRESS=127.0.0.1 SHOP_USER=1000:1000 SHOP_PASSWORD={PASSWORDS["shop"]}
runuser -u pi -- docker compose up --detach --quiet-pull
"""
# Every minute stands in for every night. Only a job of rpiomega has that variable.
NIGHTLY = "* * * * * docker exec shop sh -c 'echo $(date -Iseconds) $RPIOMEGA_JOB >> /data/runs'"
# The weekly line is not due during a test. A board that is a container may be unable to set the login's user ID.
START_CRON = f"""
sed -i /pam_loginuid/d /etc/pam.d/cron
weekly="0 4 * * $(date -d '3 days' +%w) cd {FOLDER}/shop && docker compose up -d"
printf '%s\\n' {shlex.quote(NIGHTLY)} "$weekly" | crontab -u pi -
systemctl enable --now cron
"""
START_SCANS = f"""
build() {{
    docker run --name build python:3-slim sh -c "echo $1 > /release"
    docker commit build scans:latest
    docker rm build
}}
build first
cd {FOLDER}/scans
runuser -u pi -- docker compose up --detach
build second
"""
# It keeps its file open, and adds a line at each SCAN_A_PAGE.
START_SCANNER = f"""
cat > /etc/systemd/system/scanner.service <<'END'
[Service]
User=pi
ExecStart=/bin/sh -c 'exec 3>> {SCANNED}/pages; trap "echo page >&3" USR1; while true; do sleep 1; done'
[Install]
WantedBy=multi-user.target
END
systemctl enable --now scanner
"""
SCAN_A_PAGE = "systemctl kill --kill-whom=main --signal=USR1 scanner"
# Portainer has such a path only in its own container.
START_RECIPES = """
mkdir -p /data/compose/7
cat > /data/compose/7/docker-compose.yml <<'END'
services:
  recipes:
    image: python:3-slim
    command: python -B -m http.server --directory /pages 8000
    init: true
    restart: unless-stopped
    ports: ["8061:8000"]
    volumes: ["pages:/pages"]
volumes:
  pages:
END
docker compose --project-name recipes --file /data/compose/7/docker-compose.yml up --detach
rm -r /data/compose
docker exec recipes-recipes-1 sh -c 'echo Pancakes > /pages/index.html'
"""
START_WIKI = """
docker run --detach --name wiki --init --restart unless-stopped --network proxy --volume wiki_pages:/pages \\
    python:3-slim python -B -m http.server --directory /pages 8000
docker exec wiki sh -c 'echo Family wiki > /pages/index.html'
"""
# Without this, WordPress takes one comment in 15 seconds, and hides it until it is approved.
WELCOME_COMMENTS = """<?php
add_filter('comment_flood_filter', '__return_false', 99);
add_filter('pre_comment_approved', fn() => 1);
add_filter('pre_wp_mail', '__return_true');
"""
WRITE_POSTS = """<?php
require 'wp-load.php';
foreach (range(2015, 2024) as $year) {
    wp_insert_post(['post_title' => "Our year $year", 'post_content' => 'Grüße', 'post_status' => 'publish']);
}
"""


def mosquitto_hash(password):
    """Return a password as mosquitto_passwd stores it."""
    salt = b"twelve bytes"
    key = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, 101)
    return f"$7$101${base64.b64encode(salt).decode()}${base64.b64encode(key).decode()}"


def htpasswd_hash(password):
    """Return a password as `htpasswd -s` stores it."""
    return "{SHA}" + base64.b64encode(hashlib.sha1(password.encode()).digest()).decode()


def owners_files():
    """Return path below FOLDER -> content, for the files that the owner has written."""
    paths = [path for path in SOURCES.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    files = {str(path.relative_to(SOURCES)): path.read_text() for path in paths}
    files["blog/.env"] = f"DB_PASSWORD={PASSWORDS['db']}\nDB_ROOT_PASSWORD={PASSWORDS['db_root']}\n"
    files["logger/broker.env"] = f"MQTT_HOST=mosquitto\nMQTT_PASSWORD={PASSWORDS['mqtt']}\n"
    files["mqtt/config/passwd"] = f"home:{mosquitto_hash(PASSWORDS['mqtt'])}\n"
    files["proxy/htpasswd"] = f"family:{htpasswd_hash(PASSWORDS['photos'])}\n"
    return files


def run(lab, node, script, check=True):
    """Run a shell script on a board as root, which ends at its first error; return the output, with standard error."""
    return engine.run(pi.find(engine.connect(), lab, node), f"set -e\n{script}", check)


def add_images(lab):
    """Add the images of the projects to the lab's registry. The first call on a machine builds them."""
    client = engine.connect()
    registry.add_storage(client, lab, image.ensure_lived_in(client, SOURCES.with_name("lived_in_images"), print))


def install_docker(lab, node):
    """Install Docker and Compose as docs.docker.com/engine/install/debian says, with the lab's mirror."""
    repository = vendor.repositories(engine.connect(), lab)["docker"]["repository"]
    mirror = registry.url(lab)
    daemon = {"registry-mirrors": [mirror], "insecure-registries": [mirror.removeprefix("http://")]}
    sources = repository | cache.sources(lab) | {"vendor": lab.address(vendor.HOST)}
    run(lab, node, INSTALL_DOCKER.format(daemon=json.dumps(daemon), **sources))


def compose_up(lab, node, folder):
    """Start the project in `folder` as its owner does."""
    run(lab, node, f"cd {folder}; runuser -u pi -- docker compose up --detach --quiet-pull")


def move_in(lab, node):
    """Install Docker on a blank board, start all projects, and give them users and content."""
    started = time.monotonic()
    with ThreadPoolExecutor() as pool:
        images = pool.submit(add_images, lab)
        install_docker(lab, node)
        images.result()
    print(f"{node}: Docker is installed after {time.monotonic() - started:.0f} s")
    files = {f"docker/{path}": text.encode() for path, text in owners_files().items()}
    pi.find(engine.connect(), lab, node).put_archive("/home/pi", image.archive(files, mode=0o644))
    run(lab, node, FURNISH)
    for script in (START_SHOP, START_CRON, START_SCANS, START_SCANNER, START_RECIPES, START_WIKI):
        run(lab, node, script)
    for project in PROJECTS:
        compose_up(lab, node, f"{FOLDER}/{project}")
    try:
        _add_content(lab, node)
    except Exception:
        print(describe(lab, node))
        raise
    print(f"{node} is lived in after {time.monotonic() - started:.0f} s")


def wait_for_programs(lab, node):
    """Wait until WordPress reaches its database, Gitea answers, and the logger has subscribed."""
    address = lab.leased_address(node)
    logs = "docker logs $(docker ps -q --filter label=com.docker.compose.service=logger)"
    probes = {
        "WordPress": lambda: writers.Blog().request(address, "GET", "/wp-admin/install.php"),
        "Gitea": lambda: writers.Gitea().request(address, "GET", "/api/healthz"),
        "the logger's subscription": lambda: "subscribed" in run(lab, node, logs, check=False),
    }
    for description, probe in probes.items():
        polling.until(probe, lab.timeout(START_TIMEOUT), description, writers.FAILURES)


def _add_content(lab, node):
    wait_for_programs(lab, node)
    address = lab.leased_address(node)
    blog = writers.Blog()
    form = {"weblog_title": "Our home", "user_name": "owner", "admin_email": "owner@home.test", "pw_weak": "1"}
    form |= {"admin_password": PASSWORDS["blog"], "admin_password2": PASSWORDS["blog"]}
    _put_into_wordpress(lab, node, "wp-content/mu-plugins/comments.php", WELCOME_COMMENTS)
    blog.post_form(address, "/wp-admin/install.php?step=2", form, status=200)
    _put_into_wordpress(lab, node, "write-posts.php", WRITE_POSTS)
    blog.request(address, "GET", "/write-posts.php")
    run(lab, node, "docker exec wordpress rm write-posts.php")

    user = f"--username owner --password {PASSWORDS['gitea']} --email owner@home.test --must-change-password=false"
    run(lab, node, f"docker exec --user git gitea gitea admin user create --admin {user}")
    writers.Gitea().post_json(address, "/api/v1/user/repos", {"name": "notes", "auto_init": True})


def _put_into_wordpress(lab, node, path, text):
    command = f"docker exec -i --user www-data wordpress sh -c 'mkdir -p $(dirname {path}) && cat > {path}'"
    run(lab, node, f"{command} <<'END'\n{text}END")


def describe(lab, node):
    """Return a board's containers, the end of the projects' logs, and its schedules, for a failed test."""
    script = """
    docker ps --all --format '{{.Names}}  {{.Status}}  {{.Ports}}'
    for name in $(docker ps --all --filter label=com.docker.compose.project --format '{{.Names}}'); do
        echo "--- $name"
        docker logs --tail 6 $name 2>&1 | cut -c -240
    done
    echo "--- schedules"
    crontab -l -u pi
    systemctl list-timers --all --no-legend 'rpiomega-job@*'
    journalctl --lines 12 --unit cron --unit scanner --unit 'rpiomega-job@*' | cut -c -240
    """
    try:
        return f"===== {node}\n{run(lab, node, f'set +e{script}', check=False)}"
    except engine.LabError as error:
        return f"===== {node}: {error}"


if __name__ == "__main__":
    move_in(state.existing(sys.argv[1]), sys.argv[2])
