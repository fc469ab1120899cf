"""Runs in the registry's container: pushes a stand-in for Traefik's image, made of the binary /lab/traefik.

The argument is the image's name.
"""

import sys

import registry_images as images

if __name__ == "__main__":
    # A position-independent Go binary needs the dynamic loader, although `ldd` calls it static. That of dash serves.
    layer = images.layer("install -m 755 /lab/traefik $out/usr/local/bin/ && libraries /bin/dash")
    images.push(sys.argv[1], [layer], {"Env": [images.PATH], "Cmd": ["traefik"]})
