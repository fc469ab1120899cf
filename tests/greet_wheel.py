"""A small Python package with the command `greet`, for tests that run pip without a network."""

import hashlib
import zipfile


def build(folder, version, greeting="greet"):
    """Write a wheel to `folder`, and return its path. Its command prints `greeting` and the version."""
    folder.mkdir(parents=True, exist_ok=True)
    path, info = folder / f"greet-{version}-py3-none-any.whl", f"greet-{version}.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("greet.py", f"def main():\n    print('{greeting} {version}')\n")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: greet\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/entry_points.txt", "[console_scripts]\ngreet = greet:main\n")
        wheel.writestr(f"{info}/RECORD", "")
    return path


def sha256(wheel):
    """Return the hash of a wheel."""
    return hashlib.sha256(wheel.read_bytes()).hexdigest()


def lock(wheel, marker="sys_platform != 'win32'"):
    """Return the entry of a wheel in a lock file."""
    return f"greet=={wheel.name.split('-')[1]} ; {marker} \\\n    --hash=sha256:{sha256(wheel)}\n"
