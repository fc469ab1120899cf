"""`vendor_docker.py RELEASE ROOT`: Docker under the names, versions and paths of Docker's own repository.

The engine is Debian's newest that runs on the release. The clients are conda-forge's, or else Debian 13's.
"""

from __future__ import annotations

import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

import vendor_apt as apt

# As Docker numbers its packages. The programs inside report their own versions.
VERSIONS = ("28.5.1", "28.5.2", "29.7.2")
CONTAINERD = ("1.7.28-1", "1.7.29-1", "2.2.1-1")
PLUGINS = "usr/libexec/docker/cli-plugins"
# Docker's package -> (that of Debian and of conda-forge, the path of its program).
CLIENTS = {
    "docker-ce-cli": ("docker-cli", "usr/bin/docker"),
    "docker-buildx-plugin": ("docker-buildx", f"{PLUGINS}/docker-buildx"),
    "docker-compose-plugin": ("docker-compose", f"{PLUGINS}/docker-compose"),
}
ENGINE = ("docker.io", "containerd", "runc")
NUMBERS = {"bookworm": "12", "trixie": "13"}
# What docker-ce depends on, by its major version (deb/common/control of docker-ce-packaging, branches 28.x and master).
NEEDS = {
    "28": "containerd.io (>= 1.7.27), docker-ce-cli, iptables, libseccomp2",
    "29": "containerd.io (>= 2.1.5), docker-ce-cli, iptables, nftables, libseccomp2",
}
OLD = "docker.io, docker-engine, docker-cli"
RELATIONS = {
    "docker-ce": {
        "Conflicts": "docker.io, docker-engine",
        "Replaces": OLD,
    },
    "docker-ce-cli": {
        "Conflicts": "docker-engine, docker-cli",
        "Replaces": OLD,
        "Recommends": "docker-buildx-plugin, docker-compose-plugin",
    },
    "docker-buildx-plugin": {"Conflicts": "docker-buildx", "Replaces": "docker-buildx"},
    "docker-compose-plugin": {"Conflicts": "docker-compose", "Replaces": "docker-compose"},
    "containerd.io": {
        "Provides": "containerd, runc",
        "Conflicts": "containerd, runc",
        "Replaces": "containerd, runc",
    },
}


def main(release: str, root: pathlib.Path) -> None:
    """Build the repository for a release of Debian in the folder `root`."""
    linux = root / "linux/debian"
    pool = linux / f"dists/{release}/pool/stable/{apt.architecture()}"
    vendor = f"~debian.{NUMBERS[release]}~{release}"
    versions = [f"5:{version}-1{vendor}" for version in VERSIONS]
    suite = "testing" if runs_here("testing") else release

    def build(tree: pathlib.Path, package: str, version: str, *depends: str) -> None:
        control = {"Package": package, "Version": version, "Description": f"stand-in for {package}"}
        if depends:
            control["Depends"] = ", ".join(depends)
        apt.build(tree, control | RELATIONS[package], pool)

    with tempfile.TemporaryDirectory() as folder:
        work = pathlib.Path(folder)
        engine = unpack_engine(suite, work)
        programs = [f"dockerd {version_in(apt.fields(engine)['Version'])}"]
        for number, version in zip(VERSIONS, versions):
            build(engine, "docker-ce", version, NEEDS[number.split(".")[0]], *libraries(suite, "docker.io"))

        containerd = apt.download(f"containerd/{suite}", work / "containerd")
        apt.run("cp", "-a", str(apt.download(f"runc/{suite}", work / "runc") / "usr"), str(containerd))
        for version in CONTAINERD:
            build(containerd, "containerd.io", version + vendor, *libraries(suite, "containerd", "runc"))

        if suite != "bookworm":  # whose engine is too old for the current clients
            apt.install_from_conda_forge(work / "conda", "--no-deps", *(name for name, _ in CLIENTS.values()))
        for package, (name, path) in CLIENTS.items():
            number = copy_client(name, work, work / package / path)
            programs.append(f"{name} {number}")
            releases = versions if package == "docker-ce-cli" else [f"{number}-1{vendor}"]
            for version in releases:
                build(work / package, package, version)
    apt.publish(linux, release, "stable", linux / "gpg", {"versions": versions, "programs": ", ".join(programs)})


def version_in(text: str) -> str:
    return re.findall(r"\d+\.\d+\.\d+", text)[0]


def libraries(suite: str, *packages: str) -> list[str]:
    """Return the dependencies of Debian's packages that their stand-in needs too."""
    records = apt.run("apt-cache", "show", *(f"{package}/{suite}" for package in packages))
    dependencies = ", ".join(re.findall(r"(?m)^Depends: (.*)", records)).split(", ")
    return [dependency for dependency in dependencies if dependency.startswith(("lib", "adduser"))]


def runs_here(suite: str) -> bool:
    """Return whether a suite has an engine, and this release has the libraries for it."""
    try:
        apt.run("apt-get", "download", "--print-uris", *(f"{package}/{suite}" for package in ENGINE))
        apt.run("apt-get", "satisfy", "--simulate", *libraries(suite, *ENGINE))
    except subprocess.CalledProcessError:
        return False
    return True


def unpack_engine(suite: str, work: pathlib.Path) -> pathlib.Path:
    """Return the tree of docker-ce: Debian's engine, at the vendor's paths."""
    engine = apt.download(f"docker.io/{suite}", work / "engine")
    for name in ("usr/bin/docker", "usr/bin/docker-init", "DEBIAN/md5sums"):
        (engine / name).unlink(missing_ok=True)
    tini = apt.download("tini/trixie", work / "tini")
    shutil.copy2(tini / "usr/bin/tini-static", engine / "usr/bin/docker-init")
    for program in list(engine.glob("usr/sbin/*")):
        program.rename(engine / "usr/bin" / program.name)
    for unit in engine.rglob("docker.service"):
        unit.write_text(unit.read_text().replace("/usr/sbin/", "/usr/bin/").replace(" $DOCKER_OPTS", ""))
    restart_on_upgrade(engine / "DEBIAN/postinst")
    return engine


def copy_client(name: str, work: pathlib.Path, target: pathlib.Path) -> str:
    """Copy the program of a package to `target`, from `work`/conda or else from Debian 13; return its version."""
    target.parent.mkdir(parents=True)
    conda = work / "conda"
    if conda.exists():
        shutil.copy2(conda / "bin" / target.name, target)
        (record,) = conda.glob(f"conda-meta/{name}-*.json")
        return version_in(record.name)
    tree = apt.download(f"{name}/trixie", work / name)
    shutil.copy2(tree / dict(CLIENTS.values())[name], target)
    return version_in(apt.fields(tree)["Version"])


def restart_on_upgrade(script: pathlib.Path) -> None:
    """Let an upgrade restart the engine, as Docker's package does; Debian's leaves the old one running."""
    text = script.read_text()
    start = "deb-systemd-invoke start 'docker.service'"
    if start not in text:
        raise SystemExit(f"{script} starts the engine in another way than known here")
    script.write_text(text.replace(start, "deb-systemd-invoke ${2:+re}start 'docker.service'"))


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]))
