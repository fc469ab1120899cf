"""The machines on the lab's Internet: the providers' instances and the VPS. Each is a virtual Pi."""

from __future__ import annotations

import contextlib
import itertools
import threading

import docker
import docker.errors
from docker.models.containers import Container

from rpiomega_lab import cache, engine, image, pi
from rpiomega_lab.cloud import internet
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import VPS, Lab

ADDRESS_LABEL, PROVIDER_LABEL = "rpiomega.address", "rpiomega.provider"
HOSTS = {"aws": range(16, 64), "gcp": range(65, 127)}  # files/nat-router limits the MTU of Google's range
GCP_MTU = 1460
SERVICE_HOSTS = range(3, 7)  # the LAN addresses that stand for Internet services
_SCRIPT = "var/lib/cloud/seed/nocloud/user-data"
_BOOT_UNIT = """\
[Unit]
Description=The provider's network
DefaultDependencies=no
Before=sysinit.target network-pre.target cloud-init-local.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -e /usr/local/lib/lab-provider
"""
_SCRIPT_UNIT = """\
[Unit]
Description=The instance's startup script
Wants=network-online.target
After=network-online.target ssh.service
ConditionPathExists=!/var/lib/lab-startup-done
[Service]
Type=oneshot
KillMode=process
ExecStart=/{script}
"""
_CLOUD_INIT = "datasource_list: [NoCloud]\nnetwork: {config: disabled}\nmanage_etc_hosts: true\n"


class VirtualPis:
    """The `Backend` of the providers' stand-ins in a lab. Methods raise LabError if Docker fails."""

    def __init__(self, client: docker.DockerClient, lab: Lab, pi_image: str) -> None:
        self.network = lab.internet
        self._client = client
        self._lab = lab
        self._image = pi_image
        self._lock = threading.Lock()
        # As at a provider, a new instance does not get the address of its predecessor.
        self._hosts = {provider: itertools.cycle(hosts) for provider, hosts in HOSTS.items()}

    def boot(self, provider: str, instance_id: str, script: str, open_ports: list[str]) -> str:
        """Start an instance, and return its public address."""
        lab = self._lab
        with self._lock, engine.translate_errors(f"cannot start {instance_id}"):
            used = containers(self._client, lab)
            candidates = map(lab.public_address, itertools.islice(self._hosts[provider], len(HOSTS[provider])))
            address = next((candidate for candidate in candidates if candidate not in used), "")
            if not address:
                raise LabError(f"lab {lab.name} has no free address for another instance of {provider}")
            container = _create(self._client, lab, self._image, instance_id, address, provider, open_ports)
            container.put_archive("/", image.archive(_first_boot_files(lab, provider, instance_id), mode=0o644))
            container.put_archive("/", image.archive({_SCRIPT: script.encode()}, mode=0o700))
            container.start()
        return address

    def is_off(self, instance_id: str) -> bool:
        """Return whether an instance is off or was removed. A rebooting instance is not off."""
        try:
            container = self._client.containers.get(pi.container_name(self._lab, instance_id))
        except docker.errors.NotFound:
            return True
        return container.status in ("exited", "dead", "removing")

    def destroy(self, instance_id: str) -> None:
        """Remove an instance with its disks, if it exists."""
        with self._lock, contextlib.suppress(docker.errors.NotFound):
            pi.remove(self._client, self._client.containers.get(pi.container_name(self._lab, instance_id)))


def ensure_vps(client: docker.DockerClient, lab: Lab, pi_image: str) -> Container:
    """Create the VPS unless it exists, and start it."""
    with engine.translate_errors(f"cannot start {VPS}"):
        container = containers(client, lab).get(lab.vps_address)
        if container is None:
            container = _create(client, lab, pi_image, VPS, lab.vps_address)
            pi.authorize_key(lab, container)
        container.start()
    return container


def containers(client: docker.DockerClient, lab: Lab) -> dict[str, Container]:
    """Return public address -> container, for the instances and the VPS, including those that are off."""
    labels = [f"{engine.LABEL}={lab.name}", ADDRESS_LABEL]
    listed = client.containers.list(all=True, ignore_removed=True, filters={"label": labels})
    return {container.labels[ADDRESS_LABEL]: container for container in listed}


def find(client: docker.DockerClient, lab: Lab, node: str) -> Container:
    """Return the container of a home node, an instance or the VPS.

    :param node: the node's name, or a public address. An instance has its name only while it runs, after the bootstrap
    :raises LabError: if the lab has no such machine
    """
    if node in lab.node_names() or not lab.cloud:
        return pi.find(client, lab, node)
    machines = containers(client, lab)
    for address, container in machines.items():
        if node == address or container.name == pi.container_name(lab, node):
            return container
    for container in machines.values():
        if container.status == "running" and engine.run(container, ["hostname"], check=False) == node:
            return container
    known = ", ".join([*lab.node_names(), *machines])
    raise LabError(f"{node} is not a running node of lab {lab.name}; its machines are {known}")


def ssh_options(lab: Lab, node: str, container: Container) -> list[str]:
    """Return the options with which `ssh NODE` reaches a machine, and verifies its current host keys."""
    known_hosts = lab.folder / f"known_hosts-{node}"
    known_hosts.write_text("".join(f"{node} {key}\n" for key in pi.wait_host_keys(lab, node, container)))
    address = container.labels[ADDRESS_LABEL]
    return [f"-oHostName={address}", f"-oHostKeyAlias={node}", f'-oUserKnownHostsFile="{known_hosts}"']


def remove_all(client: docker.DockerClient, lab: Lab) -> None:
    """Remove the providers' instances. The VPS stays."""
    for container in containers(client, lab).values():
        if container.labels[PROVIDER_LABEL]:
            pi.remove(client, container)


def _create(
    client: docker.DockerClient,
    lab: Lab,
    pi_image: str,
    name: str,
    address: str,
    provider: str = "",
    open_ports: list[str] | None = None,
) -> Container:
    """Create a machine's container with its network and package mirrors. Without a provider it has no firewall."""
    settings = pi.container_settings(client, lab, name)
    settings["host_config"] |= {"LogConfig": pi.CONSOLE_LOG, "NetworkMode": lab.internet_network}
    labels = {engine.LABEL: lab.name, ADDRESS_LABEL: address, PROVIDER_LABEL: provider}
    settings |= {"name": pi.container_name(lab, name), "hostname": "debian", "labels": labels}
    created = client.api.create_container(pi_image, **settings)
    container = client.containers.get(created["Id"])
    sources = cache.sources(lab)
    pip = f"[global]\nindex-url = {sources['pip_index']}\ntrusted-host = {lab.address(3)}\n"
    files = {
        "usr/local/lib/lab-provider": _boot_script(lab, provider, open_ports or []).encode(),
        "etc/systemd/system/lab-provider.service": _BOOT_UNIT.encode(),
        "etc/systemd/system/sysinit.target.d/lab.conf": b"[Unit]\nWants=lab-provider.service\n",
        "etc/apt/apt.conf.d/01lab-mirror": f'Acquire::http::Proxy "{sources["apt_proxy"]}";\n'.encode(),
        "etc/pip.conf": pip.encode(),
    }
    container.put_archive("/", image.archive(files, mode=0o644))
    profile = {"etc/NetworkManager/system-connections/provider.nmconnection": _profile(lab, address, provider).encode()}
    container.put_archive("/", image.archive(profile, mode=0o600))
    return container


def _profile(lab: Lab, address: str, provider: str) -> str:
    """Return a machine's NetworkManager profile. Its host routes keep the lab's services out of the tunnel."""
    gateway = lab.public_address(1)
    lines = ["[connection]", "id=provider", "type=ethernet", "interface-name=eth0"]
    if provider == "gcp":
        lines += ["[ethernet]", f"mtu={GCP_MTU}"]
    lines += ["[ipv4]", "method=manual", f"address1={address}/24,{gateway}", f"dns={lab.public_address(2)};"]
    lines += [f"route{number}={lab.address(host)}/32,{gateway}" for number, host in enumerate(SERVICE_HOSTS, 1)]
    return "\n".join([*lines, "[ipv6]", "method=link-local", ""])


def _boot_script(lab: Lab, provider: str, open_ports: list[str]) -> str:
    """Return the shell script that runs early in each boot of a machine."""
    lines = [internet.CREATE_TUN, r"[ -s /etc/hosts ] || printf '127.0.0.1 localhost\n127.0.1.1 debian\n' > /etc/hosts"]
    for host in SERVICE_HOSTS:
        lines.append(f"iptables -t nat -A OUTPUT -d {lab.address(host)} -j DNAT --to {lab.public_address(host)}")
    if provider:
        # Neither rpiomega nor Docker uses the table `mangle`, and no other table can override a drop.
        inbound = "iptables -t mangle -A PREROUTING -i eth0"
        lines.append(f"{inbound} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT")
        for port, _, protocol in (entry.partition("/") for entry in open_ports):
            lines.append(f"{inbound} -p {protocol} --dport {port} -j ACCEPT")
        lines.append(f"{inbound} -j DROP")
        # A provider's image has no user pi.
        sudoers = "/etc/sudoers.d/010_pi-nopasswd"
        lines.append(f"if [ -e {sudoers} ]; then userdel pi; rm -r /home/pi {sudoers}; fi")
    return "\n".join(lines) + "\n"


def _first_boot_files(lab: Lab, provider: str, instance_id: str) -> dict[str, bytes]:
    """Return the files that run an instance's script: once on AWS, at each boot on Google Cloud."""
    if provider == "aws" and lab.release != "bookworm":  # whose virtual Pi has no cloud-init
        return {
            "etc/cloud/cloud.cfg.d/99_raspberry-pi.cfg": _CLOUD_INIT.encode(),
            "var/lib/cloud/seed/nocloud/meta-data": f"{{instance-id: {instance_id}, local-hostname: ec2}}\n".encode(),
        }
    unit = _SCRIPT_UNIT.format(script=_SCRIPT)
    if provider == "aws":
        unit += "ExecStartPre=/usr/bin/touch /var/lib/lab-startup-done\n"
    return {
        "etc/cloud/cloud-init.disabled": b"",
        "etc/systemd/system/lab-startup.service": unit.encode(),
        "etc/systemd/system/multi-user.target.d/lab.conf": b"[Unit]\nWants=lab-startup.service\n",
    }
