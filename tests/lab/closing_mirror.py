"""Runs on a node: download packages through its apt-cacher-ng, from a stand-in for a mirror that closes connections.

A second instance of the cache gets the node's configuration. The exit code is that of the download.
"""

import hashlib
import http.server
import socket
import subprocess
import sys
import tempfile
import threading
import time

PACKAGE = b"x" * 20_000
PACKAGES = 75
RESPONSES_PER_CONNECTION = 5
MIRROR = ("127.0.0.1", 3200)  # apt-cacher-ng cannot use a port above 32767
CACHE_PORT = 3201
LATENCY = 0.02  # seconds


class Mirror(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    responses_sent = 0

    def do_GET(self):
        if self.responses_sent == RESPONSES_PER_CONNECTION:
            self.close_connection = True
            return
        time.sleep(LATENCY)
        self.send_response(200)
        self.send_header("Content-Length", str(len(PACKAGE)))
        self.end_headers()
        self.wfile.write(PACKAGE)
        self.responses_sent += 1


def download(folder):
    command = ["/usr/lib/apt/apt-helper", "-o", "APT::Sandbox::User=root", "-o", "Acquire::Retries=0"]
    command += ["-o", f"Acquire::http::Proxy::mirror.test=http://127.0.0.1:{CACHE_PORT}", "download-file"]
    for number in range(PACKAGES):
        command += [f"http://mirror.test/debian/pool/p{number}_1_all.deb", f"{folder}/{number}.deb"]
        command.append(f"SHA256:{hashlib.sha256(PACKAGE).hexdigest()}")
    return subprocess.run(command, check=False).returncode


def wait_for_port(cache):
    while cache.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", CACHE_PORT)) == 0:
                return
        time.sleep(0.05)
    sys.exit("apt-cacher-ng has ended")


def main():
    threading.Thread(target=http.server.ThreadingHTTPServer(MIRROR, Mirror).serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as folder:
        settings = [f"Port={CACHE_PORT}", f"CacheDir={folder}", f"LogDir={folder}", f"SocketPath={folder}/socket"]
        settings += ["ForeGround=1", f"Proxy=http://{MIRROR[0]}:{MIRROR[1]}"]
        with subprocess.Popen(["apt-cacher-ng", "-c", "/etc/apt-cacher-ng", *settings]) as cache:
            try:
                wait_for_port(cache)
                return download(folder)
            finally:
                cache.kill()


if __name__ == "__main__":
    sys.exit(main())
