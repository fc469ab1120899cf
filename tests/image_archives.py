"""Image archives with the metadata of `docker save`, for any architecture."""

import io
import json
import tarfile


def write(path, *architectures):
    """Write a gzipped archive with an image configuration for each architecture, by its OCI name; return `path`."""
    files = {"blobs/sha256/layer": b"\x1f\x8b\x08", "manifest.json": b"[]", "index.json": b'{"manifests": []}'}
    for name in architectures:
        files[f"blobs/sha256/{name}"] = json.dumps({"architecture": name, "os": "linux", "rootfs": {}}).encode()
    with tarfile.open(path, "w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return path
