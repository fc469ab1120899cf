"""A build of Salt for arm64 without emulation: the amd64 build, with the compiled modules of arm64 wheels.

`rpiomega bootstrap` would build Salt on the machine, which takes half an hour under emulation.
"""

import io
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile

from omega.system import files

SHARED_OBJECT = re.compile(r"\.so(\.\d+)*$")
WHEEL_METADATA = re.compile(r"(.*/python(3\.\d+)/site-packages)/([^/-]+)-([^/-]+)\.dist-info/WHEEL")
PLATFORMS = ["manylinux2014_aarch64", *(f"manylinux_2_{glibc}_aarch64" for glibc in range(17, 37))]


def convert(builder, build, source, destination, scratch):
    """Convert the amd64 `build` of the node `builder`. `source` and `destination` are each a `SaltBuildCache`."""
    name, target, compiled = build.replace("-amd64-", "-arm64-"), scratch / "salt.tar.gz", []
    with (
        tarfile.open(source.get(builder, build).path, "r|gz") as native,
        tarfile.open(target, "w:gz", compresslevel=1) as foreign,
    ):
        for member in native:
            content = native.extractfile(member).read() if member.isfile() else b""
            if content.startswith(b"#!"):  # the interpreter's path contains the build's name
                content = content.replace(build.encode(), name.encode())
            if match := WHEEL_METADATA.fullmatch(member.name):
                site_packages, python, package, version = match.groups()
                # timelib has no wheel for arm64, and Salt works without it (salt/utils/dateutils.py).
                if b"x86_64" in content and package != "timelib":
                    compiled.append(f"{package}=={version}")
            if not SHARED_OBJECT.search(member.name):
                foreign.addfile(member, io.BytesIO(content))
        for path, content in _shared_objects(compiled, python, scratch):
            member = tarfile.TarInfo(f"{site_packages}/{path}")
            member.size, member.mode = len(content), 0o755
            foreign.addfile(member, io.BytesIO(content))
    destination.put(builder, name, files.sha256(str(target)), lambda path: shutil.copyfile(target, path))


def _shared_objects(requirements, python, folder):
    """Download arm64 wheels to `folder`, and yield the path and content of each shared object in them."""
    command = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--only-binary=:all:"]
    command += [f"--dest={folder}", f"--python-version={python}", *(f"--platform={name}" for name in PLATFORMS)]
    subprocess.run([*command, *requirements], check=True, timeout=900)
    for path in folder.glob("*.whl"):
        with zipfile.ZipFile(path) as wheel:
            yield from ((name, wheel.read(name)) for name in wheel.namelist() if SHARED_OBJECT.search(name))
