"""`vendor_salt.py RELEASE ROOT`: the newest Salt 3008, packaged with the Debian files of Salt's own source release.

So units, maintainer scripts and the master's user `salt` are the vendor's. The bundled Python is not: conda-forge's
is also built for glibc 2.17, and lacks the same functions. Without micromamba it is the distribution's.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

import vendor_apt as apt

HOME = Path("/opt/saltstack/salt")
PYTHON = str(HOME / "bin/python3")
PIP = (PYTHON, "-m", "pip", "--quiet", "--no-cache-dir")
PACKAGES = ("salt-common", "salt-minion", "salt-master")
# Salt recognises its onedir by this attribute, which relenv sets (salt/scripts.py).
RELENV = f"import pathlib, sys; sys.RELENV = pathlib.Path('{HOME}')\n"
OTHER_EXTRAS = f"import os; os.environ['SALT_EXTRAS_DIR'] = '{HOME}/extras-older'\n"
# Appended to debian/rules. The omitted steps take minutes, and do not change how a package behaves.
RULES = f"""
override_dh_auto_build:
\tmkdir -p build/onedir && cp -al {HOME} build/onedir/
override_dh_builddeb:
\tdh_builddeb -- -Zzstd -z1
override_dh_strip override_dh_strip_nondeterminism override_dh_makeshlibs override_dh_shlibdeps override_dh_auto_test:
\ttrue
override_dh_auto_configure:
"""


def main(root: Path) -> None:
    """Build the repository in the folder `root`/saltproject-deb, with two point releases.

    The older one has the same code, but keeps the libraries of `salt-pip` in another folder, as before a change of the
    bundled Python (salt#70513).
    """
    top = root / "saltproject-deb"
    python = install_python()
    with tempfile.TemporaryDirectory() as folder:
        source = download_source(Path(folder))
        site_packages = install_salt(source)
        newest = source.name.removeprefix("salt-")
        major, minor = newest.split(".")
        older = f"{major}.{int(minor) - 1}"
        for version, startup in ((older, RELENV + OTHER_EXTRAS), (newest, RELENV)):
            (site_packages / "_relenv.pth").write_text(startup)
            build_packages(source, version, top / "pool")
    shutil.rmtree(HOME)
    about = {"versions": [older, newest], "programs": f"Salt {newest} on {python}"}
    apt.publish(top, "stable", "main", root / "public", about)


def install_python() -> str:
    """Install a Python in HOME; return its description."""
    if not apt.install_from_conda_forge(HOME, "python=3.14", "pip"):
        apt.run(sys.executable, "-m", "venv", "--copies", str(HOME))
        return f"Debian's {apt.run(PYTHON, '--version').strip()}, unlike the vendor's (install micromamba)"
    # Like relenv's Python, it trusts the system's certificates.
    bundle = HOME / "ssl/cacert.pem"
    bundle.unlink()
    bundle.symlink_to(apt.CA_BUNDLE)
    return f"conda-forge's {apt.run(PYTHON, '--version').strip()}"


def download_source(folder: Path) -> Path:
    """Unpack Salt's source release below `folder`; return its directory, `salt-VERSION`."""
    apt.run(*PIP, "download", "--no-deps", "--no-binary=salt", "salt~=3008.0", cwd=folder)
    (archive,) = folder.glob("salt-*.tar.gz")
    apt.run("tar", "-xf", str(archive), cwd=folder)
    return folder / archive.name.removesuffix(".tar.gz")


def install_salt(source: Path) -> Path:
    """Install Salt in HOME, laid out as a onedir; return the folder site-packages."""
    (site_packages,) = {path.resolve() for path in HOME.glob("lib/python3.*/site-packages")}
    lock = source / "requirements/static/pkg" / site_packages.parent.name.replace("python", "py") / "linux.lock"
    # The vendor's libraries. A mirror may not have the newest release of one yet.
    lock.write_text(re.sub(r"(?m)^([\w.-]+)==", r"\1<=", lock.read_text()))
    apt.run(*PIP, "install", "--no-compile", "--no-deps", "--requirement", str(lock), source.name.replace("-", "=="))
    shutil.copytree(source / "pkg/common/onedir", site_packages, dirs_exist_ok=True)
    # This file finds the libraries of `salt-pip` from the path of site.py, which a virtual environment does not have.
    extras = site_packages / "_salt_onedir_extras.pth"
    extras.write_text(extras.read_text().replace("__file__", f"'{site_packages.parent}/site.py'"))
    for command in [*HOME.glob("bin/salt*"), HOME / "bin/spm"]:
        command.rename(HOME / command.name)
    unused = ["include", "share", "man", "conda-meta", "compiler_compat", "lib/t[ck]*", "lib/**/__pycache__"]
    for pattern in unused:
        apt.run("rm", "-rf", *map(str, HOME.glob(pattern)))
    return site_packages


def build_packages(source: Path, version: str, pool: Path) -> None:
    """Package HOME as this version, in the folder `pool`."""
    debian = source / "debian"
    apt.run("rm", "-rf", str(debian), str(source / "build"))
    shutil.copytree(source / "pkg/debian", debian)
    changelog = debian / "changelog"
    changelog.write_text(re.sub(r"\(.*?\)", f"({version})", changelog.read_text(), count=1))
    rules = debian / "rules"
    rules.write_text(rules.read_text() + RULES)
    rules.chmod(0o755)
    selection = " ".join(f"--package={package}" for package in PACKAGES)
    apt.run("debian/rules", "binary", cwd=source, env=os.environ | {"DH_OPTIONS": selection})
    pool.mkdir(parents=True, exist_ok=True)
    for package in source.parent.glob("*.deb"):
        shutil.move(package, pool)


if __name__ == "__main__":
    main(Path(sys.argv[2]))
