"""`rpiomega cloud up` and `down`: create the instances of cloud nodes and join them, or remove and delete them."""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Sequence

from omega.board.salt.keys import read_minion_keys
from omega.system.polling import NotYet, until
from rpiomega.errors import BadInput, NodeError, Refused, about_node
from rpiomega.remote import known_hosts, states
from rpiomega.remote.admins import first_boot_keys
from rpiomega.remote.bulk import Row
from rpiomega.remote.cloud import inventory as inventories
from rpiomega.remote.cloud.driver import Instance
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.phases import AnyPhase, NodePhase, Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.repair.remove import Removal, RemovalRequest
from rpiomega.setup import apply, cloud_instance, preflight, secrets, upload
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import checks, instances

START_TIMEOUT = 300.0  # seconds until a new instance runs and has a public address
POLL_INTERVAL = 2.0


class CloudUp:
    """One run of `cloud up`. `instances`: node -> its instance, as far as they exist."""

    def __init__(self, session: Session, names: Sequence[str]):
        self.session = session
        self.names = list(names)
        self.instances: dict[str, Instance] = {}
        self._leftovers: list[Instance] = []  # firewall rules of ended instances
        self._ended: list[str] = []  # nodes that the cluster still knows from an earlier instance
        self._keys: list[str] = []
        self._boards = [session.site.master.name, *names]  # the master serves the site file

    def run(self) -> bool:
        """Run the phases; return False after a dry run. The same call resumes an interrupted run."""
        try:
            return run_phases(self.session, self._phases())
        except BaseException as error:
            if self.instances:
                names = " ".join(self.instances)
                error.add_note(
                    f"Instances cost money until `rpiomega cloud down {names}`, or until their lifetime ends."
                )
            raise

    def _phases(self) -> list[AnyPhase]:
        session = self.session
        return [
            Phase("Check the cluster and the providers", self._preflight, read_only=True),
            Phase("Clear ended instances", self._clear, done=lambda: not (self._ended or self._leftovers)),
            NodePhase("Create the instances", self.names, self._create),
            apply.bootstrap_phase(session, self._boards, reboot=False, new_instances=True),
            apply.accept_phase(session, self._boards),
            Phase("Apply the states", self._apply_states),
            NodePhase("Run a task", self.names, self._run_task),
        ]

    def _preflight(self) -> None:
        """Find all that can be known to fail before anything costs money."""
        session = self.session
        providers = inventories.providers_in_use(session.site, self.names)
        inventory = inventories.survey(session, providers)
        inventory.require(providers)
        self.instances = {name: inventory.by_node[name] for name in self.names if name in inventory.by_node}
        self._leftovers = [item for item in inventory.all if item.state == "ended" and item.node in self.names]
        new = [name for name in self.names if name not in self.instances]
        for name in self.names:
            with about_node(name):
                session.say(f"{name}: {self._check_new(name) if name in new else self._check_existing(name)}")
        self._keys = first_boot_keys(session.site, session.site_file.parent)
        master = session.master()
        with about_node(session.site.master.name):
            membership = preflight.check_master(session.site, master.remote)
        preflight.require_not_evicted(session.site, self.names, membership)
        SiteSync(session, membership).require_seen(master)
        apply.require_bootstrapped(session, list(session.site.home_nodes), membership)
        secrets.require_present(session, self._nodes_to_apply(), membership)
        keys = master.query(read_minion_keys, dict.fromkeys(new, ""))
        self._ended = [name for name in new if keys[name]]

    def _check_new(self, name: str) -> str:
        site = self.session.site
        cloud = site.cloud_nodes[name]
        offer = inventories.connect(self.session, cloud.provider).preflight(cloud)
        upload.check_consul_archive(self.session, offer.architecture)
        in_use = checks.ranges(site) | {ipaddress.IPv4Network(site.tunnel_network, strict=False): "the tunnel"}
        for subnet in map(ipaddress.IPv4Network, offer.networks):
            for network, description in in_use.items():
                if subnet.overlaps(network):
                    cause = f"the subnet {subnet} in {cloud.location} overlaps {description} {network}"
                    raise Refused("overlap", cause, "choose another region, or change that range")
        kind = f"{cloud.type} spot instance" if cloud.spot else cloud.type
        return f"new {kind} ({offer.architecture}) at {cloud.provider} in {cloud.location}, lifetime {cloud.lifetime}"

    def _check_existing(self, name: str) -> str:
        instance = self.instances[name]
        if instance.state == "stopped":
            raise Refused("stopped", f"the instance {instance.id} is stopped", f"rpiomega cloud down {name}")
        return f"keeping {instance.id} ({instance.type}) in {instance.location}, {instance.remaining()}"

    def _clear(self) -> None:
        for name in self._ended:
            with about_node(name):
                self.session.say(f"{name}: removing its ended instance from the cluster")
                removal = Removal(self.session, RemovalRequest(name, force_dead=True, cloud=True))
                for phase in removal.phases():
                    if not phase.done():
                        phase.run()
        for leftover in self._leftovers:
            inventories.connect(self.session, leftover.provider).delete(leftover)

    def _create(self, row: Row) -> None:
        session = self.session
        name = row.name
        cloud = session.site.cloud_nodes[name]
        known = self.instances.get(name)
        provider, location = (known.provider, known.location) if known else (cloud.provider, cloud.location)
        client = inventories.connect(session, provider)
        if not known:
            row.start("create")
            client.create(cloud_instance.spec(session.site, name, self._keys))

        def started() -> Instance:
            for instance in client.list(location):
                if instance.node == name and instance.state != "ended":
                    self.instances[name] = instance
                    if instance.state == "running" and instance.address:
                        return instance
                    raise NotYet(f"{instance.id} is {instance.state}")
            raise NotYet("the provider does not list it")

        row.start("starting")
        late = NodeError(f"the instance has not started within {START_TIMEOUT:.0f} s", "see `rpiomega cloud list`")
        instance = until(started, START_TIMEOUT, pause=POLL_INTERVAL, failure=late, sleep=session.pool.rest)
        cloud_instance.first_contact(session.pool, instance, row, is_new=not known)
        inventories.cache_instance(session, instance)

    def _nodes_to_apply(self) -> list[str]:
        """Return the new nodes, the managers, which admit them, and the monitoring node."""
        site = self.session.site
        names = [*self._boards, *(node.name for node in site.managers)]
        if site.monitoring_node:
            names.append(site.monitoring_node)
        return list(dict.fromkeys(names))

    def _apply_states(self) -> None:
        session = self.session
        started = time.monotonic()
        run = apply.Apply(session, session.select(self._nodes_to_apply()))
        run.check()
        run.apply()
        states.print_result(session, run.results, started)

    def _run_task(self, row: Row) -> None:
        _, manager = connect_manager(self.session)
        row.start("task")
        if not manager.call("swarm.probe_node", node=row.name, detach=True)["task"]:
            row.notes.append("no task was run, because of the node's `availability`")


def down(session: Session, name: str, force: bool) -> bool:
    """Remove a cloud node from the cluster, and delete its instance; return False if nothing was changed on purpose.

    :param force: delete the instance first, even if it has data or the cluster is unreachable
    :raises BadInput: the site file, the providers and the cluster know no such cloud node
    :raises Refused: ``data``: the node has the only copy of a service's data
    """
    session.require_confirmable()
    in_file = name in session.site.cloud_nodes
    providers = inventories.providers_in_use(session.site, [name])
    to_delete = inventories.instances_of(session, name, providers, search_all=not in_file)
    has_ended = all(instance.state == "ended" for instance in to_delete)
    removal = Removal(session, RemovalRequest(name, force_dead=force or has_ended, cloud=True))
    if not in_file and (name in session.site.nodes or (not to_delete and removal.gather().removed)):
        hint = f"`rpiomega cloud list` shows the instances; `rpiomega remove {name}` removes other nodes"
        raise BadInput(f"{name} is not a cloud node", hint)
    title = "Delete the instance, its disk and its firewall rule"
    deletion = Phase(title, lambda: delete(session, to_delete), done=lambda: not to_delete)
    try:
        with about_node(name):
            phases = [deletion, *removal.phases()] if force else removal.phases(after_leaving=[deletion])
            return run_phases(session, phases, confirm=True)
    except BaseException as error:
        if any(instance.state != "ended" for instance in to_delete):
            remedy = "" if force else f" To delete it regardless: rpiomega cloud down {name} --force"
            error.add_note(f"The instance may still cost money.{remedy}")
        raise


def delete_orphans(session: Session, orphans: list[Instance]) -> bool:
    """Delete instances after a confirmation, without contacting the cluster; return whether they were deleted."""
    title = "Delete these instances, their disks and their firewall rules"
    return run_phases(session, [Phase(title, lambda: delete(session, orphans))], confirm=True)


def delete(session: Session, to_delete: list[Instance]) -> None:
    """Delete instances, and remove each from the list once it is gone."""
    while to_delete:
        instance = to_delete[0]
        cluster = session.site.cluster
        client = inventories.connect(session, instance.provider)
        client.delete(instance)
        if instance.state == "ended":  # or so new that the provider did not list it yet
            listed = client.list(instance.location)
            to_delete += [late for late in listed if late.node == instance.node and late.state != "ended"]
        if instance.address:  # the provider gives the address to another customer
            known_hosts.replace(session.pool.remote([instance.address]), [])
            cached = instances.read(cluster)
            instances.write(cluster, {name: item for name, item in cached.items() if item.address != instance.address})
        session.say(f"{instance.node}: deleted {instance.id or 'its firewall rule'} in {instance.location}")
        to_delete.pop(0)
