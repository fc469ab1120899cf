"""What setup.cfg cannot say: the wheel has the formula in rpiomega/formula, and the manual in rpiomega/docs."""

import shutil
import subprocess
import sys
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py

# As in _utils/omega/board/formula/formula_tree.py. The links in salt/ are left out: a wheel cannot have links.
FORMULA = ("salt", "_modules", "_states", "_pillar", "_utils", "pillar/top.sls")
FOLDERS = {"rpiomega": "bootstrap"}
if "editable_wheel" in sys.argv:  # the lab needs a checkout, and on package indexes `omega` is another project's name
    FOLDERS |= {"rpiomega_lab": "bootstrap", "omega": "_utils"}


def formula_files(path):
    """Return the files at or below a path, without links, hidden files and bytecode."""
    if path.is_symlink() or path.name.startswith((".", "__pycache__")):
        return []
    return [file for child in sorted(path.iterdir()) for file in formula_files(child)] if path.is_dir() else [path]


def commit():
    """Return the source tree's commit as rpiomega.version shows it; "" if this is no git checkout."""
    if not Path(".git").exists() or not shutil.which("git"):
        return ""

    def git(*arguments):
        command = ["git", "--no-optional-locks", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    head = git("rev-parse", "--verify", "--quiet", "HEAD")[:12]
    return f"{head}, with changes" if git("status", "--porcelain", "--untracked-files=no") else head


class BuildWithData(build_py):
    """Adds the formula and the manual to the sdist and to the wheel, and the commit to the wheel."""

    # File in the source tree -> its path in the package.
    copies = {file: "formula" / file for name in FORMULA for file in formula_files(Path(name))}
    copies |= {page: page for page in sorted(Path("docs").rglob("*.md"))}

    def get_source_files(self):
        return [*super().get_source_files(), *map(str, self.copies)]

    def run(self):
        if self.editable_mode:
            return
        shutil.rmtree(self.build_lib, ignore_errors=True)  # an earlier build's files may have been deleted since
        super().run()
        for file, path in self.copies.items():
            target = Path(self.build_lib, "rpiomega", path)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, target)
        Path(self.build_lib, "rpiomega/formula/COMMIT").write_text(commit(), encoding="ascii")


setup(
    cmdclass={"build_py": BuildWithData},
    package_dir={name: f"{folder}/{name}" for name, folder in FOLDERS.items()},
    packages=[
        found for name, folder in FOLDERS.items() for found in find_packages(folder, include=[name, f"{name}.*"])
    ],
)
