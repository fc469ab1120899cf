"""Say which Compose projects get a name without an edit: `python -m tests.survey FOLDER...`.

Each FOLDER has one project in each subfolder, or is a checkout of IOTstack. This is the part of `deploy --dry-run` that
needs neither a cluster nor a registry. No image runs, so NOT_WEB has to say which projects serve no web page or API.
"""

import argparse
import collections
import contextlib
import os
import re
import shutil
import tempfile
import textwrap
from dataclasses import dataclass
from pathlib import Path

import yaml

from rpiomega.apps.deploy.build import Builds
from rpiomega.apps.project import app, compose, ingress, names, permissions, stack
from rpiomega.errors import BadInput

NOT_WEB = {
    "duckdns",
    "example_template",
    "mariadb",
    "minecraft",
    "mosquitto",
    "portainer_agent",
    "postgres",
    "python",
    "rtl_433",
    "telegraf",
    "timescaledb",
    "wasmedge-kafka-mysql",
    "wireguard",
    "zerotier-client",
    "zerotier-router",
}
REQUIRED_VARIABLE = re.compile(r"\$\{(\w+):?\?")


@dataclass(frozen=True)
class Result:
    outcome: str
    detail: str = ""


def evaluate(project):
    """Return what the first `deploy` of a project does about its name. Raise BadInput if it is refused."""
    is_stack = bool(compose.swarm_features(project))
    plan = names.plan_name(project, names.NameFacts(is_stack=is_stack))
    project = plan.project
    compose.refuse(project, permissions.problems(project))
    converted = stack.convert(project) if is_stack else app.convert(project)
    compose.refuse(project, [*ingress.problems(project, {}), *Builds(project).problems, *converted.problems])

    if own := names.own_names(project, ""):
        return Result("named", ", ".join(sorted(own)))
    if not plan.candidates:
        return Result("no name", "a stack" if is_stack else "no service that the ingress can reach")
    ports = ", ".join(f"{item.service}:{item.port or 'any'}" for item in plan.candidates)
    if all(item.is_private for item in plan.candidates):
        return Result("only with consent", ports)
    if len(plan.candidates) > 1:
        return Result("named, several ports", ports)
    return Result("named", ports)


def survey(folder):
    """Return the Result of the project in a folder. Variables that its owner has to set get a value."""
    environment = {"PATH": os.environ["PATH"], "PWD": str(folder)}
    for path in folder.glob("*compose.y*ml"):
        environment |= dict.fromkeys(REQUIRED_VARIABLE.findall(path.read_text()), "/dev/null")  # some are devices
    try:
        with contextlib.chdir(folder):
            return evaluate(compose.load(environment=environment))
    except BadInput as error:
        return Result("refused", " ".join([str(error), *getattr(error, "__notes__", [])]))


def assemble_iotstack(templates, target):
    """Write a project into `target` for each of IOTstack's templates, as its menu does."""
    for path in templates.glob("*/service.yml"):
        name = path.parent.name
        shutil.copytree(templates, target / name / ".templates")
        shutil.copytree(path.parent, target / name / "services" / name)
        text = (templates / "docker-compose-base.yml").read_text()
        for fragment in with_dependencies(path):
            text += "\n" + textwrap.indent(textwrap.dedent(fragment.read_text()), "  ")
        (target / name / "docker-compose.yml").write_text(text)


def with_dependencies(template):
    """Return the paths of a template of IOTstack, and of those whose services it depends on."""
    paths = {template}
    services = yaml.safe_load(template.read_text())
    for service in services.values():
        for name in set(service.get("depends_on", [])) - services.keys():
            paths |= with_dependencies(template.parents[1] / name / "service.yml")
    return paths


def report(collection):
    """Print a line for each web app in a folder, and the totals."""
    totals = collections.Counter()
    for folder in sorted(collection.iterdir()):
        if folder.name not in NOT_WEB and any((folder / name).is_file() for name in compose.DEFAULT_FILES):
            result = survey(folder)
            totals[result.outcome] += 1
            print(f"{folder.name:<30} {result.outcome:<21} {result.detail}", flush=True)
    print(f"{totals.total()} web apps:", "; ".join(f"{count} {outcome}" for outcome, count in totals.most_common()))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", metavar="FOLDER", nargs="+", type=Path)
    for folder in parser.parse_args().folders:
        print(f"# {folder}")
        if (folder / ".templates").is_dir():
            with tempfile.TemporaryDirectory() as scratch:
                assemble_iotstack(folder / ".templates", Path(scratch))
                report(Path(scratch))
        else:
            report(folder.resolve())


if __name__ == "__main__":
    main()
