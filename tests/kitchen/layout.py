"""A stand-in for kitchen-salt 0.7.2, which needs Ruby: the files that its provisioner sends to a container."""

import pathlib
import shutil

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
KITCHEN = yaml.safe_load((ROOT / ".kitchen.yml").read_text())
SUITES = {suite["name"]: suite for suite in KITCHEN["suites"]}
CONTAINER_ROOT = "/tmp/kitchen"
# It sends the whole checkout. Salt reads only these folders.
FOLDERS = ("salt", "pillar", "bootstrap", "_modules", "_states", "_utils", "_pillar")


def lay_out(suite, root, moved=None):
    """Write the content of CONTAINER_ROOT to `root`; return the provisioner's options.

    :param moved: {a path in the container: the path that the minion's configuration gets instead}
    """
    options = KITCHEN["provisioner"] | SUITES[suite]["provisioner"]
    for name in FOLDERS:  # links are followed, as by its copy
        ignored = shutil.ignore_patterns(*options["salt_copy_filter"])
        shutil.copytree(ROOT / name, root / "srv/salt" / name, ignore=ignored)
    minion = {
        "local": True,
        "root_dir": CONTAINER_ROOT,
        "id": options["salt_minion_id"],
        "file_roots": {"base": [f"{CONTAINER_ROOT}/srv/salt"]},
        "pillar_roots": {"base": [f"{CONTAINER_ROOT}/srv/pillar"]},
    }
    documents = {
        "etc/salt/minion": minion,
        "etc/salt/minion.d/99-minion.conf": options["salt_minion_extra_config"],
        options["salt_state_top"].lstrip("/"): options["state_top"],
        **{f"srv/pillar/{name}": content for name, content in options["pillars"].items()},
    }
    for name, content in documents.items():
        text = yaml.safe_dump(content)
        for original, replacement in (moved or {}).items():
            text = text.replace(original, replacement)
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for name, source in options["pillars_from_files"].items():
        shutil.copy(ROOT / source, root / "srv/pillar" / name)
    return options
