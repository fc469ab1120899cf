"""
Publish the .local names of the swarm's services by mDNS, and keep a certificate for each name in Traefik's directory.
Also tell the resolver of the apps these names, and Traefik what to answer while a service has no task.

Every manager runs this program, without coordination: identical records of several hosts are no conflict (RFC 6762,
section 9), and each manager has its own keys. Avahi and OpenSSL do the work. Standard library only.

Usage: names.py ADDRESS CA_DIRECTORY TRAEFIK_DIRECTORY NODE_ADDRESS DASHBOARD_NAME
"""

import contextlib
import json
import os
import pathlib
import select
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from urllib.parse import urlsplit

from omega.core import local_api, routes

DOCKER_SOCKET = "/var/run/docker.sock"
DOCKER_PID_FILE = "/var/run/docker.pid"
RESOLVER_DIRECTORY = pathlib.Path("/run/rpiomega-names")  # salt/names/resolver.sls
MDNS = ("224.0.0.251", 5353)
A, NSEC, ANY, INTERNET, CACHE_FLUSH, AUTHORITATIVE_RESPONSE = 1, 47, 255, 1, 0x8000, 0x8400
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
        write(path, json.dumps({"tls": {"certificates": [{"certFile": certificate, "keyFile": key}]}}), 0o600)
        print(f"{name}: issued a certificate", flush=True)


def write(path, text, mode):
    """Replace a file atomically, unless it has this text."""
    if path.exists() and path.read_text() == text:
        return
    temporary = path.with_name(".names.tmp")
    with open(temporary, "w", opener=lambda file, flags: os.open(file, flags, mode)) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)


def fallback_routers(urls, public_rules):
    """Return Traefik's configuration for the time in which a URL has no router, because its service has no task.

    For requests that match one of `public_rules`, the Internet gets the status 503 without the page.
    """
    routers = {}
    for number, url in enumerate(map(urlsplit, sorted(urls))):
        rule = f"Host(`{url.hostname}`) && PathPrefix(`{url.path or '/'}`)"
        router = {"rule": rule, "service": "rpiomega-nobody", "middlewares": ["rpiomega-unavailable"]}
        routers[f"rpiomega-unavailable-{number}"] = {**router, "priority": 1}
        if url.scheme == "http":
            plain = {"priority": routes.PLAIN_PRIORITY - 1, "entryPoints": [routes.HTTP]}
            routers[f"rpiomega-unavailable-{number}-plain"] = router | plain
    for number, rule in enumerate(sorted(public_rules)):
        # A rule is a project's text. Traefik runs this file as a template, and YAML lacks JSON's surrogate pairs.
        if "{{" in rule or not rule.isascii():
            continue
        routers[f"rpiomega-unavailable-{number}-public"] = {
            "rule": rule,
            "service": "rpiomega-nobody",
            "entryPoints": [routes.PUBLIC_HTTPS],
            "priority": -1,  # below the service's own router, and above the one that answers 403
        }
    return {"http": {"routers": routers}} if routers else {}


def update_resolver(names, address):
    """Make dnsmasq answer for these names, and keep their other record types from the upstream servers."""
    write(RESOLVER_DIRECTORY / "hosts", "".join(f"{address} {name}\n" for name in sorted(names)), 0o644)
    write(RESOLVER_DIRECTORY / "servers", "".join(f"server=/{name}/\n" for name in sorted(names)), 0o644)
    subprocess.run(["systemctl", "--no-block", "--quiet", "reload", "rpiomega-resolver"], check=False)


def questions(query):
    """Yield (name, type) for the questions of a DNS query. Raise IndexError, ValueError or struct.error."""
    offset = 12
    (flags, count) = struct.unpack_from("!HH", query, 2)
    for _ in range(0 if flags & 0x8000 else count):  # a response has no questions for us
        labels = []
        position = offset
        end = 0
        for _ in range(128):  # RFC 1035, 4.1.4: the pointers of a hostile packet may form a loop
            if not (length := query[position]):
                break
            if length >= 0xC0:
                end = end or position + 2
                position = (length & 0x3F) << 8 | query[position + 1]
            else:
                labels.append(query[position + 1 : position + 1 + length].decode().lower())
                position += 1 + length
        offset = (end or position + 1) + 4
        yield ".".join(labels), struct.unpack_from("!H", query, offset - 4)[0]


def denial(query, names, is_legacy):
    """Return the response to an mDNS query for a type other than A of one of `names`; b"" for any other packet.

    Avahi stays silent, and a client that also asks for AAAA then waits for its timeout. An NSEC record says that the
    name has only the type A (RFC 6762, 6.1). `is_legacy`: the query needs a conventional DNS response (6.7).
    """
    try:
        asked = {name: kind for name, kind in questions(query) if name in names and kind not in (A, ANY)}
    except (IndexError, ValueError, struct.error):
        return b""
    echoed = records = b""
    for name, kind in asked.items():
        encoded = b"".join(bytes([len(label)]) + label for label in name.encode().split(b".")) + b"\0"
        data = encoded + bytes([0, 1, 0x80 >> A])
        dns_class, lifetime = (INTERNET, 10) if is_legacy else (INTERNET | CACHE_FLUSH, 120)
        echoed += (encoded + struct.pack("!HH", kind, INTERNET)) * is_legacy
        records += encoded + struct.pack("!HHIH", NSEC, dns_class, lifetime, len(data)) + data
    counts = struct.pack("!5H", AUTHORITATIVE_RESPONSE, len(asked) * is_legacy, len(asked), 0, 0)
    return (query[:2] if is_legacy else b"\0\0") + counts + echoed + records if asked else b""


def deny_other_types(names, own_address):
    """Send each `denial` for the current content of the set `names`, forever."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        for option in (socket.IP_TTL, socket.IP_MULTICAST_TTL):
            channel.setsockopt(socket.IPPROTO_IP, option, 255)
        # Bound to the group, it takes no unicast packet from Avahi. It receives because Avahi has joined the group.
        channel.bind(MDNS)
        while True:
            query, sender = channel.recvfrom(9000)
            if response := denial(query, names, is_legacy := sender[1] != MDNS[1]):
                with contextlib.suppress(OSError):  # the link is down
                    channel.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(own_address))
                    channel.sendto(response, sender if is_legacy else MDNS)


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
    deadline = time.monotonic() + PROBE_TIMEOUT
    stuck = []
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


def main(address, authority, directory, own_address, dashboard):
    """Follow the services forever. While Docker or the swarm's quorum is down, the last names stay published."""
    publishers = {}
    names = set()
    checked_urls = None
    checked_at = 0.0
    last_problem = ""
    threading.Thread(target=deny_other_types, args=(names, own_address), daemon=True).start()
    # Without a quorum after a boot, the dashboard is needed most.
    with contextlib.suppress(OSError):
        update_publishers({dashboard}, address, publishers)
    while True:
        try:
            services = list_services()
            now = time.time()
            urls = {url for service in services for url in routes.urls(service["Spec"])}
            public_rules = {url for service in services for url in routes.public_rules(service["Spec"])}
            # Wall time, so that a correction of the clock also triggers the check.
            due = abs(now - checked_at) > CHECK_INTERVAL
            if due or (urls, public_rules) != checked_urls:
                names |= (current := {dashboard, *local_names(services)})
                names &= current
                update_resolver(names, address)
                update_certificates(names, authority, directory, now)
                write(directory / "unavailable.yml", json.dumps(fallback_routers(urls, public_rules)), 0o600)
                # avahi-publish exits if another device has the name. Retrying on every poll would flood the journal.
                publishers = {name: process for name, process in publishers.items() if process.poll() is None}
                update_publishers(names, address, publishers)
                checked_urls = (urls, public_rules)
                checked_at = now
            last_problem = ""
        except OSError as error:
            if str(error) != last_problem:
                last_problem = str(error)
                print(f"cannot update the names: {error}", flush=True)
        time.sleep(POLL_INTERVAL)


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]), pathlib.Path(sys.argv[3]), *sys.argv[4:])
