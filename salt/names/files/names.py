"""
Publish the .local names of the swarm's services by mDNS, and keep a certificate for each name in Traefik's directory.

Every manager runs this program, without coordination: identical records of several hosts are no conflict (RFC 6762,
section 9), and each manager has its own keys. Avahi and OpenSSL do the work. Standard library only.

Usage: names.py ADDRESS CA_DIRECTORY TRAEFIK_DIRECTORY
"""

import json
import os
import pathlib
import select
import subprocess
import sys
import tempfile
import time

from omega.core import local_api, routes

DOCKER_SOCKET = "/var/run/docker.sock"
DOCKER_PID_FILE = "/var/run/docker.pid"
# In seconds.
POLL_INTERVAL = 3
CHECK_INTERVAL = 3600
TIMEOUT = 60
PROBE_TIMEOUT = 5  # Avahi probes a name for about a second
DAY = 86400
VALIDITY = 365 * DAY  # Apple's systems refuse more than 825 days: support.apple.com/103769
RENEW_BEFORE = 120 * DAY
BACKDATE = DAY  # a client's clock may be behind

# `openssl ca` needs a configuration file and a database, but `openssl x509` cannot backdate before release 3.4.
OPENSSL_CONFIG = """\
[ca]
default_ca = local
[local]
database = index
serial = serial
new_certs_dir = .
default_md = sha256
policy = policy
x509_extensions = server
[policy]
organizationName = supplied
[server]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
authorityKeyIdentifier = keyid
subjectAltName = DNS:{name}
"""


def list_services():
    """Return the swarm's services from the Docker API. Raise OSError if they are unavailable."""
    # A connection to the socket would start a stopped dockerd.
    if not os.path.exists(DOCKER_PID_FILE):
        raise OSError("dockerd is not running")
    response = local_api.request(DOCKER_SOCKET, "GET", "/services", TIMEOUT)
    if response.status != 200:
        raise OSError(response.message)
    return response.data


def local_names(services):
    """Return the set of .local names that the services' routers match."""
    return {name for service in services for name in routes.hosts(service["Spec"]) if name.endswith(".local")}


def openssl(*arguments, **options):
    """Run openssl and return its output. Raise OSError if it fails."""
    command = ["openssl", *map(str, arguments)]
    process = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if process.returncode:
        raise OSError(f"openssl {arguments[0]}: {' '.join(process.stderr.split())}")
    return process.stdout


def issue(name, authority, now):
    """Return a new (certificate chain, key) for `name` as PEM. `authority` is the CA's directory, `now` a Unix time."""
    start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(now + offset)) for offset in (-BACKDATE, VALIDITY))
    with tempfile.TemporaryDirectory() as directory:
        work = pathlib.Path(directory)
        (work / "config").write_text(OPENSSL_CONFIG.format(name=name))
        (work / "index").touch()
        openssl(
            *("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
            *("-subj", "/O=rpiomega", "-keyout", "key", "-out", "request"),
            cwd=work,
        )
        certificate = openssl(
            *("ca", "-batch", "-notext", "-rand_serial", "-config", "config", "-in", "request"),
            *("-cert", authority / "cert.pem", "-keyfile", authority / "key.pem", "-startdate", start, "-enddate", end),
            cwd=work,
        )
        return certificate + (authority / "cert.pem").read_text(), (work / "key").read_text()


def is_current(path, authority, now):
    """Return whether a Traefik file has a certificate of this CA that is valid now, and for RENEW_BEFORE more."""
    try:
        certificate = json.loads(path.read_text())["tls"]["certificates"][0]["certFile"]
        for moment in (now, now + RENEW_BEFORE):
            trust = ("-trusted", authority / "root.pem", "-untrusted", authority / "cert.pem")
            openssl("verify", *trust, "-attime", int(moment), input=certificate)
    except (OSError, ValueError, LookupError):
        return False
    return True


def update_certificates(names, authority, directory, now):
    """Keep one file NAME.local.yml with a current certificate for each name in `directory`, and no others."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in directory.glob("*.local.yml"):
        if path.stem not in names:
            path.unlink()
    for name in sorted(names):
        path = directory / f"{name}.yml"
        if is_current(path, authority, now):
            continue
        # Traefik accepts PEM in place of a path, so one rename replaces certificate and key, and triggers the reload.
        certificate, key = issue(name, authority, now)
        temporary = directory / ".names.tmp"
        with open(temporary, "w", opener=lambda file, flags: os.open(file, flags, 0o600)) as file:
            json.dump({"tls": {"certificates": [{"certFile": certificate, "keyFile": key}]}}, file)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
        print(f"{name}: issued a certificate", flush=True)


def update_publishers(names, address, publishers):
    """Keep one avahi-publish running for each name. `publishers` maps names to processes, and is updated.

    Raise OSError if Avahi has not finished probing a name; the next call publishes that name again.
    """
    for name in publishers.keys() - names:
        stop(publishers.pop(name))
    new_names = sorted(names - publishers.keys())
    for name in new_names:
        # Several names share the address, so their reverse records would collide. --no-fail survives Avahi's restarts.
        command = ["avahi-publish", "--address", "--no-reverse", "--no-fail", name, address]
        publishers[name] = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    # Avahi 0.8 never finishes a probe during which an interface disappears (avahi#39), as a container's often does.
    deadline, stuck = time.monotonic() + PROBE_TIMEOUT, []
    for name in new_names:
        messages = publishers[name].stderr
        if select.select([messages], [], [], max(0, deadline - time.monotonic()))[0]:
            print(f"{name}: {messages.readline().strip()}", flush=True)
        else:
            stop(publishers.pop(name))
            stuck.append(name)
    if stuck:
        raise OSError(f"Avahi has not finished probing {', '.join(stuck)}")


def stop(process):
    """Terminate a process and wait for it."""
    process.terminate()
    process.communicate()


def main(address, authority, directory):
    """Follow the services forever. While Docker or the swarm's quorum is down, the last names stay published."""
    publishers, checked_names, checked_at, last_problem = {}, None, 0.0, ""
    while True:
        try:
            names, now = local_names(list_services()), time.time()
            # Wall time, so that a correction of the clock also triggers the check.
            due = abs(now - checked_at) > CHECK_INTERVAL
            if due or names != checked_names:
                # avahi-publish exits if another device has the name. Retrying on every poll would flood the journal.
                publishers = {name: process for name, process in publishers.items() if process.poll() is None}
                update_publishers(names, address, publishers)
                update_certificates(names, authority, directory, now)
                checked_names, checked_at = names, now
            last_problem = ""
        except OSError as error:
            if str(error) != last_problem:
                last_problem = str(error)
                print(f"cannot update the names: {error}", flush=True)
        time.sleep(POLL_INTERVAL)


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]), pathlib.Path(sys.argv[3]))
