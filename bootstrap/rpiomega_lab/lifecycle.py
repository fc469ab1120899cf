"""Starts, inspects and removes a lab."""

from __future__ import annotations

import json
import shutil
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import docker
import docker.errors
from docker.models.containers import Container
from docker.models.volumes import Volume

from rpiomega.site.ingress import Ingress
from rpiomega_lab import (
    archives,
    b2_container,
    cache,
    engine,
    folders,
    image,
    ingress,
    limits,
    machine,
    network,
    pi,
    registry,
    sitefile,
    state,
    vendor,
)
from rpiomega_lab.cloud import apis, instances, internet
from rpiomega_lab.consul import binary
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import VPS, Lab

Report = image.Report


def up(client: docker.DockerClient, lab: Lab, report: Report) -> Lab:
    """Create the missing parts of a lab, and return the lab with all nodes booted."""
    machine.check_supported(lab)
    lab.cloud = lab.cloud or lab.vps
    if lab.cloud:
        if lab.machines:
            raise LabError("a lab cannot have both virtual machines and --cloud", "use another --name")
        apis.check_installed()
    with folders.cache_lock(report):
        node_image, image_archives = _prepare(client, lab, report)
        machine_images, foreign_consul = _prepare_machines(client, lab, report)
    with ThreadPoolExecutor() as pool:
        names = lab.node_names()
        report(f"starting {len(names)} virtual Pis ({lab.release}, {lab.stack}) on {lab.subnet}")
        started = pool.map(lambda n: pi.ensure(client, lab, n, machine_images.get(n, node_image)), names)
        nodes = dict(zip(names, started, strict=True))
        if lab.machines:  # only SSH shows whether a machine has booted
            state.write_ssh(lab, {name: pi.wait_host_keys(lab, name, nodes[name]) for name in lab.machines})
        if lab.registry:
            for arch in machine.foreign_architectures(lab):
                card = image.ensure_card(client, lab.release, report, lab.stack, arch)
                registry.add_platform(client, lab, card, arch, report)
        states = dict(zip(names, pool.map(lambda n: pi.wait_booted(lab, n, nodes[n]), names), strict=True))
        if lab.cloud:
            nodes |= _start_cloud(client, lab, list(nodes.values()), report)
        state.write_ssh(lab, {name: pi.wait_host_keys(lab, name, container) for name, container in nodes.items()})
        list(pool.map(lambda n: pi.wait_login(lab, n), nodes))
    for name, systemd_state in states.items():
        if systemd_state != "running":
            report(f"{name} has booted, but these units failed: {systemd_state.removeprefix('degraded: ')}")
    on_this_kernel = [nodes[name] for name in names if name not in lab.machines]
    lab.limits = limits.detect(on_this_kernel[0]) if on_this_kernel else {}
    lab.save()
    folders.share_salt_builds(lab.name)
    consul, smoke = image_archives
    _write_site(lab, consul, foreign_consul, smoke, vendor.repositories(client, lab) if lab.vendor else {})
    return lab


def bring_up(
    report: Report,
    name: str,
    nodes: int | None,
    release: str | None,
    stack: str | None = None,
    docker: str | None = None,
    salt: str | None = None,
    b2: bool | None = None,
    cpus: float | None = None,
    vm: bool = False,
    arch: str | None = None,
    cloud: bool = False,
    vps: bool = False,
    ingress: bool = False,
    real_vendors: bool = False,
) -> Lab:
    """Start the lab `name`, and return it; an option that is None keeps its previous value.

    With `vm`, the nodes that the lab does not have yet are virtual machines of `arch`, by default this host's.
    `cloud`, `vps`, `ingress` and `real_vendors` stay switched on.
    """
    if arch and not vm:
        raise LabError("containers have this machine's architecture", "add --vm")
    lab = state.load(name) or Lab(name)
    existing = []
    if lab.subnet:
        _refuse_rebuild(lab, nodes, release, stack, real_vendors)
        existing = lab.node_names()
    lab.release = release or lab.release
    lab.stack = stack or lab.stack
    lab.nodes = nodes or lab.nodes
    if vm:
        _add_machines(lab, existing, arch or binary.architecture())
    lab.docker = docker or lab.docker
    lab.salt = salt or lab.salt
    lab.real_vendors = lab.real_vendors or real_vendors
    if b2 is not None:
        lab.b2 = b2
    lab.cloud = lab.cloud or cloud
    lab.vps = lab.vps or vps
    lab.ingress = lab.ingress or ingress
    if cpus is not None:
        lab.cpus = cpus
    client = engine.connect()
    engine.check_routable(client)
    return up(client, lab, report)


def _refuse_rebuild(lab: Lab, nodes: int | None, release: str | None, stack: str | None, real_vendors: bool) -> None:
    """Raise LabError for options that an existing lab cannot adopt."""
    hint = f"run `rpiomega lab down --name {lab.name}` first"
    if release and release != lab.release:
        raise LabError(f"lab {lab.name} runs {lab.release}: {hint}")
    if stack and stack != lab.stack:
        raise LabError(f"lab {lab.name} uses {lab.stack}: {hint}")
    if real_vendors and not lab.real_vendors:
        raise LabError(f"lab {lab.name} uses the stand-ins for the vendors: {hint}")
    if nodes and nodes < lab.nodes:
        raise LabError(f"lab {lab.name} cannot shrink to {nodes} nodes: {hint}")


def _add_machines(lab: Lab, existing: list[str], arch: str) -> None:
    """Declare the lab's new nodes to be virtual machines."""
    lab.machines |= {node: arch for node in lab.node_names() if node not in existing}
    if arch not in lab.machines.values():
        raise LabError(f"--vm applies to new nodes, and lab {lab.name} gets none", f"add --nodes {lab.nodes + 1}")


def _prepare(client: docker.DockerClient, lab: Lab, report: Report) -> tuple[str, list[archives.Archive]]:
    """Create images, archives, network and service containers. Return the node image and the image archives."""
    _check_ownership(client, lab)
    with ThreadPoolExecutor() as pool, image.builders_removed_on_error(client):
        image.ensure_base(client, lab.release, report)
        builders = (image.ensure_cache, archives.consul, archives.smoke)
        jobs: list[Future[Any]] = [pool.submit(build, client, lab.release, report) for build in builders]
        vendors = lab.vendor and pool.submit(image.ensure_vendor, client, lab.release, report, "salt" in lab.vendor)
        b2_image = lab.b2 and pool.submit(image.ensure_b2, client, lab.release, report)
        registry_image = lab.registry and pool.submit(image.ensure_registry, client, lab.release, report)
        node_image = image.ensure_pi(client, lab.release, report, lab.stack)
        helper_image, *image_archives = [job.result() for job in jobs]
    network.ensure(client, lab)
    state.ensure_key(lab)
    lab.save()
    network.ensure_router(client, lab, helper_image)
    cache.ensure(client, lab, helper_image)
    if vendors:
        vendor.ensure(client, lab, vendors.result())
    for line in vendor.describe(client, lab):
        report(line)
    if registry_image:
        report(f"stand-in for Docker Hub at {registry.url(lab)}")
        registry.ensure(client, lab, registry_image.result())
        registry.add_program(client, lab, "consul", binary.ensure().path, image_archives[0].image)
        if lab.ingress:
            traefik = ingress.traefik_binary()
            registry.add_program(client, lab, "traefik", traefik, Ingress().image, ingress.OLDER_IMAGE)
    if b2_image:
        report(f"stand-in for B2 at {b2_container.endpoint(lab)}")
        b2_container.ensure(client, lab, b2_image.result())
    return node_image, image_archives


def _start_cloud(
    client: docker.DockerClient, lab: Lab, home_nodes: list[Container], report: Report
) -> dict[str, Container]:
    """Start the Internet and the providers' stand-ins. Return name -> container of the VPS, if the lab has one."""
    pi_image = image.ensure_plain_pi(client, lab.release, report)
    internet.ensure(client, lab, pi_image)
    report(f"stand-ins for the Internet, AWS and Google Cloud on {lab.internet}")
    for container in home_nodes:
        internet.connect_node(lab, container)
    vps = {VPS: instances.ensure_vps(client, lab, pi_image)} if lab.vps else {}
    apis.ensure(client, lab, pi_image)
    for name, container in vps.items():
        pi.wait_booted(lab, name, container)
    return vps


def _prepare_machines(
    client: docker.DockerClient, lab: Lab, report: Report
) -> tuple[dict[str, str], dict[str, archives.Archive]]:
    """Build the machines' images and start the time server.

    :return: node -> image, and foreign architecture -> Consul's archive
    """
    if not lab.machines:
        return {}, {}
    images = {}
    with image.builders_removed_on_error(client):
        for node, arch in lab.machines.items():
            images[node] = image.ensure_machine(client, lab.release, report, lab.stack, arch)
            report(f"{node} is a virtual machine ({arch}, {machine.accelerator(arch)})")
        consul = {
            arch: archives.consul(client, lab.release, report, arch) for arch in machine.foreign_architectures(lab)
        }
    machine.ensure_time_server(client, lab, image.ensure_qemu(client, lab.release, report))
    return images, consul


def _check_ownership(client: docker.DockerClient, lab: Lab) -> None:
    """Raise LabError if containers of a lab with this name exist, but this checkout does not have its SSH key."""
    if not lab.key.exists() and containers(client, lab.name):
        cause = f"lab {lab.name} already exists: it belongs to another checkout, or its files were deleted"
        raise LabError(cause, f"use another --name, or remove it: `rpiomega lab down --name {lab.name}`")


def _write_site(
    lab: Lab,
    consul: archives.Archive,
    foreign_consul: dict[str, archives.Archive],
    smoke: archives.Archive,
    vendors: dict[str, dict[str, Any]],
) -> None:
    """Copy the image archives to the folder of the site file, and write the site file."""
    for archive in (consul, *foreign_consul.values(), smoke):
        target = lab.folder / archive.path.name
        if not target.exists():
            with folders.atomic_file(target) as new:
                shutil.copyfile(archive.path, new)
    repositories = {part: served["repository"] for part, served in vendors.items()}
    section: dict[str, Any] = {"image": consul.image}
    # The nodes pull the image, as an owner's do, unless no registry has it for all of them.
    if lab.real_vendors:
        section = {}
    elif foreign_consul:
        by_architecture = {binary.architecture(): consul} | foreign_consul
        section["archive"] = {arch: archive.path.name for arch, archive in by_architecture.items()}
    sitefile.write(lab, section, repositories)


def status(client: docker.DockerClient, lab: Lab) -> list[dict[str, Any]]:
    """Return one dict per node: node, address, roles, machine (its architecture, or ""), power, systemd, image."""
    rows = []
    names = lab.node_names()
    for position, name in enumerate(names):
        row = {"node": name, "address": lab.node_address(name), "roles": sitefile.roles(position, len(names))}
        row["machine"] = lab.machines.get(name, "")
        try:
            container = pi.find(client, lab, name)
        except LabError:
            rows.append(row | {"power": "absent", "systemd": "", "image": ""})
            continue
        on = container.status == "running"
        systemd = pi.systemd_state(lab, name, container) if on else ""
        tag = (container.attrs.get("Config") or {}).get("Image", "")
        rows.append(row | {"power": "on" if on else "off", "systemd": systemd, "image": tag})
    return rows


def down(client: docker.DockerClient, name: str) -> list[str]:
    """Remove a lab, except for the images and the download cache. Return the names of the removed objects.

    Containers are found by label, so this also cleans up after an interrupted `up` or another checkout.
    """
    lab = Lab(state.check_name(name))
    apis.stop(lab)
    found = containers(client, name)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda container: pi.remove(client, container), found))
    removed = [container.name for container in found]
    for volume in volumes(client, name):  # the USB disk, and those of containers that were removed by hand
        volume.remove(force=True)
        removed.append(f"volume {volume.name}")
    with folders.cache_lock(lambda line: None):
        cache.leave(client, f"rpiomega-{name}")
    for network_name in (lab.network, lab.internet_network):
        if network.remove(client, network_name):
            removed.append(f"network {network_name}")
    removed += _remove_cgroups(name)
    folders.unshare_salt_builds(name)
    if lab.folder.exists():
        lab.remove()
        removed.append(str(lab.folder))
    return removed


def purge(client: docker.DockerClient, report: Report) -> list[str]:
    """Remove the images, and the download cache unless a lab uses it. Return the names of the removed objects."""
    with folders.cache_lock(lambda line: None):
        image.remove_builders(client)
    removed = image.remove_all(client)
    if labs := cache.purge(client):
        report(f"kept: download cache, because other labs use it: {', '.join(labs)}")
        return removed
    folders.remove_cache()
    return ["download cache", *removed]


def leftovers(client: docker.DockerClient, name: str) -> list[str]:
    """Return the remains of a lab: containers, volumes, networks, cgroup folders, files."""
    prefix = f"rpiomega-{name}"
    remains = [
        f"container {c.name}"
        for c in client.containers.list(all=True, ignore_removed=True)
        if c.name.startswith(f"{prefix}-")
    ]
    remains += [f"volume {volume.name}" for volume in volumes(client, name)]
    remains += [f"network {n.name}" for n in client.networks.list() if n.name in (prefix, Lab(name).internet_network)]
    remains += [f"cgroup {path}" for path in _cgroups(name)]
    return remains + ([str(Lab(name).folder)] if Lab(name).folder.exists() else [])


def containers(client: docker.DockerClient, name: str) -> list[Container]:
    """Return the containers of a lab: nodes, services and cloud instances."""
    found: list[Container] = client.containers.list(
        all=True, ignore_removed=True, filters={"label": f"{engine.LABEL}={name}"}
    )
    return found


def volumes(client: docker.DockerClient, name: str) -> list[Volume]:
    """Return the volumes of a lab's nodes. The prefix is unique, because lab names contain no hyphen."""
    return [volume for volume in client.volumes.list() if volume.name.startswith(f"rpiomega-{name}-")]


def describe(lab: Lab, rows: list[dict[str, Any]]) -> str:
    """Return a lab as JSON text."""
    settings = {"name": lab.name, "release": lab.release, "subnet": lab.subnet, "cpus": lab.cpus, "limits": lab.limits}
    files = {"site": str(lab.site_file), "ssh_config": str(lab.ssh_config)}
    return json.dumps(settings | {"files": files, "nodes": rows}, indent=2)


def _cgroups(name: str) -> list[Path]:
    """Return the cgroup folders of a lab, which its nodes create on hosts with cgroup v1 (files/pi-init)."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    roots = [Path(fields[1]) for fields in mounts if fields[2] == "cgroup2"]
    return [root / "rpiomega-lab" / name for root in roots if (root / "rpiomega-lab" / name).is_dir()]


def _remove_cgroups(name: str) -> list[str]:
    removed = []
    for top in _cgroups(name):
        folders = sorted((path for path in top.rglob("*") if path.is_dir()), reverse=True)
        try:
            for folder in [*folders, top]:
                folder.rmdir()
        except OSError as err:
            raise LabError(
                f"cannot remove cgroup {top}: {err.strerror}; remove it as root, innermost folder first"
            ) from err
        removed.append(f"cgroup {top}")
    return removed
