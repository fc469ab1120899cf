"""The replicated app of a lab (examples/household/replicated.yml), and a client outside that records its writes."""

from __future__ import annotations

import contextlib
import itertools
import secrets
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from omega.apps.run import replicas
from omega.system.polling import until
from rpiomega_lab import household, ingress, pi, usb_disk
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

APP, PORT, HOST_NAME = "diary", 8082, "diary.local"
STORES = ("orders", "notes", "uploads")  # PostgreSQL, SQLite, files
INTERVAL = 0.25  # seconds between two writes to a node
# A file system of the lab's own for a node's apps. It can lose its power, and its device counts the writes.
CARD = "/mnt/card"
CARD_IMAGE = f"{pi.DISKS}/card.img"
ADD_CARD = f"""set -e; ! grep -q {CARD} /etc/fstab || exit 0
command -v mkfs.ext4 || {{ apt-get update -qq && apt-get install -qqy --no-install-recommends e2fsprogs; }}
mkdir -p {pi.DISKS} && truncate -s 4G {CARD_IMAGE} && mkfs.ext4 -q -E lazy_itable_init=0 {CARD_IMAGE}
echo '{CARD_IMAGE} {CARD} ext4 loop,noatime 0 0' >> /etc/fstab && mount --mkdir {CARD}"""
# What has not reached the device is lost.
SHUT_DOWN_CARD = usb_disk.failure_script(CARD)
# The same until the next boot: nothing mounts the card again.
BREAK_CARD = f"systemctl stop rpiomega-requirements.path rpiomega-requirements.service; {SHUT_DOWN_CARD}"
# Drops what follows the first 50 MB of a snapshot, so that a power cut finds it half sent.
STALL_STREAMS = f"""nft 'add table inet faults; add chain inet faults input {{ type filter hook input priority 0; }}
add rule inet faults input tcp dport {replicas.PORT} quota over 50 mbytes drop'"""


@dataclass(frozen=True)
class Write:
    """An acknowledged write. `time`: of the response, on the monotonic clock."""

    time: float
    node: str
    store: str
    key: str


def prepare(lab: Lab) -> str:
    """Copy the project beside the site file, and return its Compose file."""
    return str(Path(household.prepare(lab)[0][0]).with_name("replicated.yml"))


def answers_by_name(lab: Lab, app: str = APP) -> bool:
    """Return True if all stores answer through the ingress; raise LabError otherwise."""
    return bool(ingress.get(lab.address(ingress.HOST), f"{app}.local", lab.ca_file, timeout=2))


class Client:
    """Writes to the app's port on all nodes at once, so that two running copies would both get writes."""

    def __init__(self, lab: Lab, app: str = APP, port: int = PORT, stores: tuple[str, ...] = STORES) -> None:
        self.lab = lab
        self.app = app
        self.port = port
        self.stores = stores
        self.writes = list[Write]()
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=[node], daemon=True) for node in lab.node_names()]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """End the writes."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def await_write(self, timeout: float = 120) -> Write:
        """Wait until each store has acknowledged a new write; return the last one."""
        after = time.monotonic()

        def last() -> Write | None:
            recent = [write for write in self.writes if write.time > after]
            return recent[-1] if {write.store for write in recent} == {*self.stores} else None

        return until(
            last, timeout, f"{self.app} to take writes", extend=False, failure=lambda late: LabError(late.message)
        )

    def changes(self) -> list[tuple[Write, Write]]:
        """Return the last write before, and the first after, each change of the answering node."""
        writes = sorted(self.writes, key=lambda write: write.time)
        return [(before, after) for before, after in zip(writes, writes[1:]) if before.node != after.node]

    def missing(self) -> list[Write]:
        """Return the acknowledged writes that the running app does not have. Reading SQLite checks its integrity."""
        node = self.await_write().node
        writes = list(self.writes)
        entries = {store: household.request("GET", self._url(node, store))["entries"] for store in self.stores}
        return [write for write in writes if entries[write.store].get(write.key) != write.key]

    def _url(self, node: str, store: str) -> str:
        return f"http://{self.lab.node_address(node)}:{self.port}/{store}"

    def _write(self, node: str) -> None:
        for store in itertools.cycle(self.stores):
            if self._stop.wait(INTERVAL):
                return
            key = f"w{secrets.token_hex(8)}"
            with contextlib.suppress(LabError):
                household.request("POST", f"{self._url(node, store)}/{key}/{key}", 2)
                self.writes.append(Write(time.monotonic(), node, store, key))
