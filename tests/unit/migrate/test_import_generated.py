"""Whatever containers run with, and whatever their files say, the app differs only in what the table has printed."""

import random
import subprocess
from dataclasses import replace

import pytest
from test_import_decisions import FOLDER, Host, imported

from omega.apps.migrate import settings
from omega.apps.migrate.survey import Image, Mount, Original, OriginalContainer
from rpiomega.migrate import comparison, compose_text, findings, reconstruction

SERVICES = 25  # in one project, because each run of Compose takes longer than all the rest
SECRET = "tulip"
TEXTS = [
    "",
    "1e3",
    "0o7",
    "no",
    "null",
    "a b",
    "$HOME",
    "${A:-b}",
    "$$",
    "it's",
    '"',
    "a\\nb",
    "a\nb",
    " #",
    "ü😀",
    "~",
]
IMAGE = {
    "Cmd": ["serve"],
    "Entrypoint": ["/init"],
    "Env": ["PATH=/bin", "RELEASE=1"],
    "ExposedPorts": {"80/tcp": {}},
    "Healthcheck": {"Test": ["CMD", "check"], "Interval": 10**10},
    "Labels": {"maintainer": "nobody"},
    "User": "app",
    "Volumes": {"/declared": {}},
    "WorkingDir": "/app",
}
# {Docker's key: the values of which a container may have one}
CONFIG = {
    "Domainname": ["home.test"],
    "Entrypoint": [["/bin/sh", "-c"], None],
    "Healthcheck": [
        {**IMAGE["Healthcheck"], "Test": ["NONE"]},
        {"Test": ["CMD-SHELL", "a $B"], "Interval": 15 * 10**8},
    ],
    "Hostname": ["nas", "0123456789ab"],
    "OpenStdin": [True],
    "StopSignal": ["SIGINT"],
    "StopTimeout": [1, 90],
    "Tty": [True],
    "User": ["0", "1000:1000"],
    "WorkingDir": ["/", "/data"],
}
HOST_CONFIG = {
    "CapAdd": [["NET_ADMIN"], ["CAP_SYS_TIME", "NET_RAW"]],
    "CapDrop": [["ALL"]],
    "CpuShares": [512, 2],
    "CpusetCpus": ["0", "0-1"],
    "Devices": [[{"PathOnHost": "/dev/ttyUSB0", "PathInContainer": "/dev/z", "CgroupPermissions": "rw"}]],
    "Dns": [["192.0.2.2", "192.0.2.1"], ["192.0.2.1"]],
    "ExtraHosts": [["nas:192.0.2.9"], ["six:::1", "host:host-gateway"]],
    "GroupAdd": [["44"], ["dialout", "20"]],
    "Init": [True],
    "IpcMode": ["host", "private"],
    "LogConfig": [{"Type": "json-file", "Config": {"max-size": "1m", "tag": "a"}}, {"Type": "none"}],
    "Memory": [64 << 20, 10**8 + 1],
    "NanoCpus": [3 * 10**8, 2 * 10**9],
    "OomScoreAdj": [-500],
    "PidMode": ["host"],
    "PidsLimit": [50],
    "Privileged": [True],
    "ReadonlyRootfs": [True],
    "RestartPolicy": [{"Name": "always"}, {"Name": "no"}, {"Name": "on-failure", "MaximumRetryCount": 3}],
    "SecurityOpt": [["no-new-privileges:true"], ["seccomp=unconfined", "apparmor=unconfined"]],
    "ShmSize": [1 << 30],
    "Sysctls": [{"net.ipv4.ip_forward": "1"}, {"net.core.somaxconn": "1024"}],
    "Tmpfs": [{"/run": ""}, {"/tmp": "size=1m,noexec"}],
    "Ulimits": [[{"Name": "nofile", "Soft": 500, "Hard": 600}], [{"Name": "memlock", "Soft": -1, "Hard": -1}]],
}
NETWORKS = [["shop_default"], ["shop_back", "proxy"], ["shop_default", "shop_back"], ["bridge", "proxy"]]
NETWORKS += [["bridge"], ["none"]]


def some(chance, choices):
    return {key: chance.choice(values) for key, values in choices.items() if chance.random() < 0.3}


def container(chance, service):
    """Return a container as dockerd would report it."""
    config = {**IMAGE, "Image": chance.choice(["web", "web:2"]), **some(chance, CONFIG)}
    if config["Entrypoint"] != IMAGE["Entrypoint"] or chance.random() < 0.3:
        config["Cmd"] = [SECRET, *chance.choices(TEXTS, k=2)]
    variables = some(chance, dict.fromkeys(["A", "PASSWORD", "RELEASE", "TZ", "a.b"], [*TEXTS, SECRET]))
    config["Env"] = [*IMAGE["Env"], *(f"{name}={value}" for name, value in variables.items())]
    config["Labels"] = IMAGE["Labels"] | some(chance, dict.fromkeys(["a.b", "maintainer"], [*TEXTS, SECRET]))

    host = some(chance, HOST_CONFIG)
    bindings = [[{"HostIp": ip, "HostPort": port}] for ip in ("", "127.0.0.1", "::1") for port in ("", "22", "81-83")]
    host["PortBindings"] = some(chance, dict.fromkeys(["80/tcp", "22/tcp", "53/udp"], bindings))
    config["ExposedPorts"] = {**IMAGE["ExposedPorts"], **host["PortBindings"], **some(chance, {"90/tcp": [{}]})}

    sources = [f"{FOLDER}/data", f"{FOLDER}/a b", "/srv/media", "/var/run/docker.sock", "shop_db", "other", "a" * 64]
    reported = []
    mounts = []
    for target, source in {"/declared": "b" * 64, **some(chance, dict.fromkeys(["/a", "/b", "/c"], sources))}.items():
        is_writable = target == "/declared" or chance.random() < 0.7
        if source.startswith("/"):
            reported.append({"Type": "bind", "Source": source, "Destination": target, "RW": is_writable})
            mounts.append(Mount(target, is_writable, source))
        else:
            reported.append({"Type": "volume", "Name": source, "Destination": target, "RW": is_writable})
            mounts.append(Mount(target, is_writable, f"/volumes/{source}", source, True, ["Driver=local"]))

    networks = {name: {} for name in chance.choice(NETWORKS)}
    for name in networks.keys() & {"shop_back"}:
        networks[name] = some(chance, {"Aliases": [["www", service]], "IPAMConfig": [{"IPv4Address": "10.7.0.9"}]})
    details = {"Config": config, "HostConfig": host, "Mounts": reported, "NetworkSettings": {"Networks": networks}}
    return OriginalContainer(
        name=chance.choice([f"shop-{service}-1", f"own-{service}"]),
        state="running",
        service=service,
        image=config["Image"],
        runs=Image(settings=settings.flatten({"Config": IMAGE})),
        settings=settings.of_container(details, {}),
        mounts=mounts,
        networks={name: ["Driver=bridge", "IPAM.Gateway=10.7.0.1", "IPAM.Subnet=10.7.0.0/24"] for name in networks},
    )


def project(chance):
    containers = [container(chance, f"service{number}") for number in range(SERVICES)]
    return Original("shop", FOLDER, [f"{FOLDER}/compose.yaml"], [], containers)


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_the_app_differs_only_in_what_the_table_prints(tmp_path, seed, has_file):
    chance = random.Random(seed)
    original = project(chance)
    host = Host(tmp_path / "old")
    if has_file:  # that of quite other containers
        host.write(original.files[0], compose_text.dumps(reconstruction.project_of(project(chance))))
    candidate = imported(host, original, tmp_path)

    assert candidate.problems == []
    assert has_file == any("other values" in note for note in candidate.notes)
    for difference in comparison.compare(original, candidate.project.model):
        assert f"service {difference.service}: {findings.note_for(difference)}" in candidate.notes
    assert SECRET not in "".join(candidate.notes)
    script = "git init --quiet && git add . && git grep --cached -l $0"
    assert subprocess.run(["sh", "-c", script, SECRET], cwd=tmp_path / "site", check=False).returncode == 1


def test_a_written_file_has_nothing_of_the_image_and_its_variables_are_in_another(tmp_path):
    image = settings.flatten({"Config": IMAGE})
    config = {**IMAGE, "Image": "web", "Env": [*IMAGE["Env"], "TZ=UTC", f"PASSWORD={SECRET}"], "Hostname": "a" * 12}
    host = {"RestartPolicy": {"Name": "always"}, "PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": "81"}]}}
    found = settings.flatten({"Config": config, "HostConfig": host, "Networks": {"shop_default": {}}})
    web = OriginalContainer("shop-web-1", "running", "web", "web", runs=Image(settings=image), settings=found)
    web = replace(web, networks={"shop_default": ["Driver=bridge"]})
    tool = replace(web, name="shop-tool-1", service="tool", state="exited")
    candidate = imported(Host(tmp_path / "old"), Original("shop", FOLDER, [], [], [web, tool]), tmp_path)

    assert (candidate.problems, candidate.override) == ([], {})
    folder = tmp_path / "site/apps/shop"
    assert (folder / "compose.yaml").read_text().splitlines()[1:] == [
        "services:",
        "  web:",
        "    image: web",
        "    restart: always",
        "    ports:",
        '      - "81:80"',
        "    env_file: web.env",
        "    environment:",
        "      TZ: UTC",
    ]
    assert (folder / "web.env").read_text() == f"PASSWORD={SECRET}\n"
    assert (tmp_path / "site/.gitignore").read_text().split()[-1:] == ["/apps/shop/web.env"]
    assert (folder / "web.env").stat().st_mode & 0o777 == 0o600
