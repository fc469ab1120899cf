"""A real apt and dpkg with a root of their own, and one repository of packages without content."""

import hashlib
import subprocess

PACKAGES = ["docker-ce", "docker-ce-cli", "containerd.io"]


class Repository:
    """A flat repository of packages without content."""

    def __init__(self, folder):
        self.folder = folder
        folder.mkdir()

    def offer(self, version, scripts=(), others=(), depends=(), files=()):
        """Offer Docker in this version, and no other.

        `scripts`: {package: what is run once it is unpacked}; `others`: {package: version} of those with another one;
        `depends`: {package: what it needs}; `files`: the packages that have /bin/NAME and the conffile /etc/NAME.
        """
        engine, others, depends = version, dict(others), dict(depends)
        for path in self.folder.iterdir():
            path.unlink()
        entries = []
        for name in [*PACKAGES, *(name for name in others if name not in PACKAGES)]:
            version = others.get(name, engine)
            tree = self.folder.parent / f"{name}-{version}"
            (tree / "DEBIAN").mkdir(parents=True, exist_ok=True)
            control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: t <t@example.org>\n"
            control += f"Depends: {depends[name]}\n" if name in depends else ""
            (tree / "DEBIAN/control").write_text(f"{control}Description: none\n")
            if name in scripts:
                (tree / "DEBIAN/postinst").write_text(scripts[name])
                (tree / "DEBIAN/postinst").chmod(0o755)
            if name in files:
                for folder in ("bin", "etc"):
                    (tree / folder).mkdir(exist_ok=True)
                    (tree / folder / name).write_text(version)
                (tree / "DEBIAN/conffiles").write_text(f"/etc/{name}\n")
            # The file name includes the version, as in real repositories, so stale lists point to missing files.
            file = self.folder / f"{name}_{version.partition(':')[2]}.deb"
            subprocess.run(["dpkg-deb", "-Znone", "--build", tree, file], check=True, capture_output=True)
            content = file.read_bytes()
            digest = hashlib.sha256(content).hexdigest()
            entries.append(f"{control}Filename: {file.name}\nSize: {len(content)}\nSHA256: {digest}\n")
        (self.folder / "Packages").write_text("\n".join(entries))


def made(tmp_path, monkeypatch):
    """Return the Repository that is the one source of an apt and a dpkg below `tmp_path`."""
    found = Repository(tmp_path / "repository")
    for folder in (
        "lists/partial",
        "cache/archives/partial",
        "etc/sources.list.d",
        "root",
        "dpkg/info",
        "dpkg/updates",
    ):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "dpkg/status").touch()
    (tmp_path / "etc/sources.list").write_text(f"deb [trusted=yes] copy:{found.folder} ./\n")
    config = {
        "Dir::Etc": tmp_path / "etc",
        "Dir::Cache": tmp_path / "cache",
        "Dir::State": tmp_path,
        "Dir::State::status": tmp_path / "dpkg/status",
        "Dir::Log": tmp_path,
        "APT::Sandbox::User": "root",
    }
    (tmp_path / "apt.conf").write_text("".join(f'{key} "{value}";\n' for key, value in config.items()))
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path / "dpkg"))
    monkeypatch.setenv("DPKG_ROOT", str(tmp_path / "root"))
    return found
