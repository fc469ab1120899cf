"""Wrote first_release.tar with the code of the first release, commit 49c39899. Run it in a checkout of that:

    unshare -m sh -c 'mount -t tmpfs none /srv && PYTHONPATH=_utils:bootstrap python THIS_FILE FOLDER/first_release'

It needs root, Compose and rsync. The result is a master that is also the node of the app `blog`.
"""

import os
import shutil
import sys
import time
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

from omega.apps import history, journal, needs, record_store, runtime
from omega.apps.checkpoints import store
from omega.apps.transfer import directory
from omega.core import files, layout
from omega.restore import dump, swap
from rpiomega.apps import app, compose, ingress, stack
from rpiomega.site import template

SECRETS = "/srv/secrets"
BLOG = """\
services:
  web:
    image: nginx:{tag}
    volumes: [pages:/pages, /srv/photos:/photos, /srv/films:/films]
    x-ingress: {{name: diary, port: 80}}
    labels:
      rpiomega.data: shared:/films
      traefik.http.routers.admin.rule: Host(`admin.local`)
      traefik.http.routers.admin.middlewares: login
      traefik.http.middlewares.login.basicauth.users: ada:$$apr1$$sample
      traefik.http.services.admin.loadbalancer.server.port: "81"
volumes:
  pages:
"""
FRONT = "services: {web: {image: nginx:1.27, deploy: {replicas: 2}, environment: {PRICE: $$5}}}"


def project_of(name, text):
    files.write(f"/srv/projects/{name}/compose.yaml", text)
    return compose.load([Path(f"/srv/projects/{name}/compose.yaml")])


def deploy_blog(tag, node, outcome=history.OK):
    project = project_of("blog", BLOG.format(tag=tag))
    routes = ingress.Routes(project, {"web": [80]})
    version = replace(app.convert(project).version.with_images({}, {}), forwards=routes.forwards)
    supervisor = ingress.supervisor_stack(version, routes)
    record = record_store.DeploymentRecord(time.time(), 300, False, supervisor, {}, [], version=version, node=node)
    record = replace(record, ingress_option="diary", auto_update=True, images={f"nginx:{tag}": f"nginx:{tag}"})
    entry = history.Entry(0, time.time(), history.DEPLOY, outcome, version.id, {"web": f"nginx:{tag}"}, {"web": tag})
    history.append(SECRETS, "blog", entry, version.id)
    if outcome == history.OK:
        record_store.save(SECRETS, "blog", record)
    else:
        record_store.save_earlier(SECRETS, "blog", record)
    return version


def write_data(text):
    files.write(f"{blog.folder}/volumes/pages/index.html", text)
    files.write("/srv/photos/one.jpg", text)


for name in ("APP_VERSIONS", "APP_RELEASES", "APP_RUNTIME", "APP_NEEDS"):
    setattr(layout, name, f"/srv/{name.lower()}")
os.makedirs(SECRETS)
os.makedirs("/srv/films")
runtime.engine = lambda *_: []  # no Docker
blog = runtime.App("blog")
os.makedirs(blog.runtime)

front = stack.convert(project_of("front", FRONT))
record_store.save(SECRETS, "front", record_store.DeploymentRecord(time.time(), 300, True, front.compose, {}, []))

deploy_blog("1.25", "pi2")
write_data("before the move")
directory.retire(blog.folder)
directory.retire("/srv/photos")

first = deploy_blog("1.25", "pi1")
files.write(blog.version_file, first.to_text())
write_data("before the restore")
for restored in (blog.folder, "/srv/photos/one.jpg"):
    os.rename(restored, swap.kept_path(restored, "20270101T120000Z"))
write_data("first version")
files.write(dump.safety_dump_path(type("Dirs", (), {"state": "/srv/backup_state"}), "front_db"), "a dump")

second = deploy_blog("1.26", "pi1")
store.save(blog, store.prepare(blog, first, "copy"))
files.write(blog.version_file, second.to_text())
write_data("second version")

third = deploy_blog("1.27", "pi1", history.FAILED)
checkpoint = store.save(blog, store.prepare(blog, second, "copy"))
write_data("failed version")
store.save_failed(blog, third, checkpoint)
journal.Journal("", second, third, 300.0, checkpoint=checkpoint).enter(journal.RETURNING)
needs.register("blog", [needs.Need(needs.DEVICE, "/dev/ttyUSB0")])

site = template.render(template.NewSite("home", ["192.168.1.57"], "pi", 24, IPv4Address("192.168.1.10")))
edits = "  consul: {ready_timeout: 1200}\n  swarm: {readdress: true, spec: {election_tick: 20, task_history: 3}}\n"
files.write("/srv/site.sls", site + edits)
for name in ("projects", "app_runtime"):
    shutil.rmtree(f"/srv/{name}", ignore_errors=True)
shutil.make_archive(sys.argv[1], "tar", "/srv")
