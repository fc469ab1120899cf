"""`import` compares what real Docker reports of the containers of real Compose with their files."""

import base64
import copy
import json
from dataclasses import replace
from types import SimpleNamespace

import app_site
import pytest
import yaml

from omega.agent import rpc
from omega.apps.migrate import survey
from omega.apps.migrate.survey import HostFile
from rpiomega.apps.project import compose
from rpiomega.migrate import comparison, fetch, findings, running_values
from rpiomega.migrate.candidate import Candidate

FOLDER = "/srv/shop"
SURVEY = f"""
import json, sys
sys.path.insert(0, "{app_site.PROGRAMS}")
from omega.apps.migrate import survey
from omega.agent import rpc
print(json.dumps(rpc.to_json(survey.read())))
"""
IMAGE = {
    "Cmd": ["/bin/sleep", "600"],
    "Env": ["PATH=/bin", "RELEASE=1", "EMPTY="],
    "ExposedPorts": {"9000/tcp": {}},
    "Healthcheck": {"Test": ["CMD", "/bin/sleep", "0"], "Interval": 10**12},
    "Labels": {"maintainer": "nobody"},
    "StopSignal": "SIGKILL",
    "Volumes": {"/declared/": {}},
    "WorkingDir": "/",
}
# {key of the service `web`: (its value, Docker's key for it)}
WEB = {
    "cap_add": (["net_admin", "CAP_SYS_TIME"], "HostConfig.CapAdd"),
    "cap_drop": (["ALL"], "HostConfig.CapDrop"),
    "command": ("-c 'sleep 600' $$0 ''", "Config.Cmd"),
    "container_name": ("front", "Name"),
    "cpu_shares": (512, "HostConfig.CpuShares"),
    "device_cgroup_rules": (["c 1:3 mr"], "HostConfig.DeviceCgroupRules"),
    "devices": (["/dev/null:/dev/stick", "/dev/zero"], "HostConfig.Devices"),
    "dns": (["192.0.2.2", "192.0.2.1"], "HostConfig.Dns"),
    "dns_opt": (["ndots:1"], "HostConfig.DnsOptions"),
    "dns_search": ("home.test", "HostConfig.DnsSearch"),
    "domainname": ("home.test", "Config.Domainname"),
    "entrypoint": ("/bin/sh", "Config.Entrypoint"),
    "environment": ({"RELEASE": 2, "BLANK": "", "UNSET": None, "TEXT": "a=b\nü"}, "Config.Env.BLANK"),
    "expose": ([81, "3000-3002", "53/udp"], "Config.ExposedPorts.3001/tcp"),
    "extra_hosts": (["nas:192.0.2.9", "six:::1"], "HostConfig.ExtraHosts"),
    "group_add": (["44", 20], "HostConfig.GroupAdd"),
    "healthcheck": ({"test": "sleep 0", "timeout": "1m30s", "start_period": "0.5s"}, "Config.Healthcheck.Test"),
    "hostname": ("shop", "Config.Hostname"),
    "init": (True, "HostConfig.Init"),
    "labels": (["empty", "traefik.enable=true"], "Config.Labels.empty"),
    "links": (["plain", "plain:db"], "HostConfig.Links"),
    "logging": ({"driver": "json-file", "options": {"max-size": "1m", "tag": "a"}}, "HostConfig.LogConfig.Config.tag"),
    "oom_score_adj": (500, "HostConfig.OomScoreAdj"),
    "ports": (["127.0.0.1:8104:80", "8105-8106:85-86/udp", "87", "8110-8112:88"], "HostConfig.PortBindings.80/tcp"),
    "read_only": (True, "HostConfig.ReadonlyRootfs"),
    "restart": ("on-failure:3", "HostConfig.RestartPolicy.Name"),
    "secrets": (["key", {"source": "key", "target": "/key"}], "Mounts./run/secrets/key"),
    "security_opt": (["no-new-privileges:true", "seccomp=unconfined"], "HostConfig.SecurityOpt"),
    "shm_size": ("128mb", "HostConfig.ShmSize"),
    "stdin_open": (True, "Config.OpenStdin"),
    "stop_grace_period": ("1s", "Config.StopTimeout"),
    "stop_signal": ("SIGINT", "Config.StopSignal"),
    "sysctls": ({"net.ipv4.ip_forward": 0}, "HostConfig.Sysctls.net.ipv4.ip_forward"),
    "tmpfs": (["/run", "/tmp:size=1m"], "HostConfig.Tmpfs./run"),
    "tty": (True, "Config.Tty"),
    "ulimits": ({"nproc": 500, "nofile": {"soft": 500, "hard": 600}}, "HostConfig.Ulimits.nofile"),
    "user": ("1000:1000", "Config.User"),
    "volumes": (
        [
            *("data:/data/", "./files:/files:ro,z", "/anonymous", "/dev/null:/null", "/srv:/host:ro,rslave"),
            *("memory:/memory", {"type": "tmpfs", "target": "/scratch", "tmpfs": {"size": 10**6}}),
            {"type": "bind", "source": "/srv/shop/files/", "target": "/long"},
        ],
        "Mounts./data",
    ),
    "working_dir": ("/data/", "Config.WorkingDir"),
}
SERVICES = {
    "web": {
        **{key: value for key, (value, _) in WEB.items()},
        "networks": {"default": None, "back": {"aliases": ["www"], "ipv4_address": "10.77.0.9"}},
    },
    "plain": {"volumes": ["./files:/files", "/etc/localtime:/etc/localtime"]},
    "host": {"network_mode": "host", "pid": "host", "healthcheck": {"disable": True}},
    "reset": {"entrypoint": [""], "command": "sleep 600", "restart": "no"},
    "sidecar": {"network_mode": "service:web", "volumes_from": ["plain"], "entrypoint": []},
    "limited": {
        "deploy": {
            "resources": {"limits": {"cpus": "0.3", "memory": "64M"}, "reservations": {"memory": "20M"}},
            "restart_policy": {"condition": "any"},
        },
    },
    "unstarted": {"privileged": True, "profiles": ["tools"]},
    "job": {"command": "sleep 0", "mem_limit": "32m", "cpus": 0.5, "pids_limit": 50, "network_mode": "none"},
}
SECTIONS = {
    "networks": {"back": {"internal": True, "ipam": {"config": [{"subnet": "10.77.0.0/24"}]}}},
    "secrets": {"key": {"file": "./key"}},
    "volumes": {"data": {}, "memory": {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}}},
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """(the project as its host reports it, the project as the workstation reads it)."""
    with app_site.running(["pi1"], tmp_path_factory.mktemp("workstation")) as site:
        site.registry.publish("server", **IMAGE)
        services = {name: {"image": f"{site.registry.host}/server", **service} for name, service in SERVICES.items()}
        if site.master.docker.version()["ApiVersion"] >= "1.44":  # Compose 5 drops it for an older engine
            services["limited"]["networks"] = {"default": {"mac_address": "02:42:AC:11:00:99"}}
        text = yaml.safe_dump({"services": services, **SECTIONS})
        site.master.run(f"mkdir -p {FOLDER}/files; cd {FOLDER}; touch key; cat > compose.yaml", text)
        site.master.run(f"cd {FOLDER}; docker compose up --detach; docker compose create unstarted")
        (original,) = rpc.decode_result(survey.read, json.loads(site.master.run("python3 -I", SURVEY))).projects
        (site.folder / "compose.yaml").write_text(text)
        return original, compose.load([site.folder / "compose.yaml"], "shop", profiles=["tools"])


def test_a_project_that_runs_as_its_files_say_is_not_refused(shop):
    original, project = shop
    candidate = Candidate(original)
    findings.add(candidate, project)
    assert candidate.problems == [], [vars(item) for item in comparison.compare(original, project.model)]
    assert any("/etc/localtime" in note for note in candidate.notes)


@pytest.mark.parametrize("has_file", [False, True])
def test_what_the_files_lack_comes_from_the_containers(shop, tmp_path, has_file):
    original = replace(shop[0], containers=[item for item in shop[0].containers if item.service != "unstarted"])
    found = {}
    if has_file:
        text = yaml.safe_dump({"services": {item.service: {"image": "other"} for item in original.containers}})
        found[original.files[0]] = HostFile(0o644, base64.b64encode(text.encode()).decode())
    mirror = fetch.Mirror(SimpleNamespace(query=lambda *_: found), "pi1", tmp_path / "mirror")
    files, project = fetch.fetch_project(mirror, original)
    candidate = Candidate(original)
    project = running_values.carry_over(candidate, files, project)
    findings.add(candidate, project)
    assert candidate.problems == [], [vars(item) for item in comparison.compare(original, project.model)]
    assert bool(candidate.override) == has_file
    assert {"web", "plain", "host", "reset", "sidecar", "limited"} <= project.services.keys()


def changed_keys(shop, path, value=None):
    """Return the keys that differ for `web` after a change of the files; None deletes."""
    original, project = shop
    model = parent = copy.deepcopy(project.model)
    for key in path[:-1]:
        parent = parent[key]
    if value is None:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return [item.key for item in comparison.compare(original, model) if item.service == "web"]


def test_each_key_that_the_files_have_lost_is_named(shop):
    missed = [key for key, (_, name) in WEB.items() if name not in changed_keys(shop, ["services", "web", key])]
    assert missed == []


@pytest.mark.parametrize(
    ("path", "value", "key"),
    [
        ("services.web.ports.0.host_ip", "0.0.0.0", "HostConfig.PortBindings.80/tcp"),
        ("services.web.image", "other", "Config.Image"),
        ("services.web.environment.NEW", "1", "Config.Env.NEW"),
        ("services.web.volumes.1.read_only", False, "Mounts./files"),
        ("services.web.volumes.3.source", "/dev/zero", "Mounts./null"),
        ("services.web.volumes.4.bind", {}, "Mounts./host"),
        ("services.web.networks.default", {"aliases": ["new"]}, "Networks.shop_default.Aliases"),
        ("services.web.networks.back.ipv4_address", None, "Networks.shop_back.IPAMConfig.IPv4Address"),
        ("services.web.networks.back", None, "Networks.shop_back"),
        ("services.web.mac_address", "02:00:00:00:00:01", "Config.MacAddress"),
        ("services.web.of_a_later_compose", True, "of_a_later_compose"),
        ("services.web.scale", 0, comparison.COUNT),
        ("networks.back.internal", None, "Network.shop_back"),
        ("volumes.data.name", "other", "Mounts./data"),
        ("volumes.memory.driver_opts.o", "size=1m", "Volume.shop_memory"),
    ],
)
def test_another_value_is_named(shop, path, value, key):
    assert key in changed_keys(shop, [int(part) if part.isdigit() else part for part in path.split(".")], value)
