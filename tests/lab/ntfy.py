"""Debian's ntfy server beside a lab's cluster, as the owner's phone sees it. Debian 12 has no such package."""

import contextlib
import json
import urllib.request

from omega.system import polling
from rpiomega_lab import b2_container, engine

PORT = 2586
TOPIC = "alerts-k7q2"
_START = f"""
grep -qsx ntfy /proc/[0-9]*/comm && exit
command -v ntfy || {{ apt-get update -qq && apt-get install -qqy --no-install-recommends ntfy; }} || exit
setsid ntfy serve --listen-http :{PORT} --visitor-request-limit-burst 100000 >/var/log/ntfy.log 2>&1 &
"""


class Ntfy:
    """Starts the server in the container of the lab's B2 stand-in, which outlives all nodes. `url` has no topic."""

    def __init__(self, lab):
        self.lab, self.url = lab, f"http://{lab.address(b2_container.HOST)}:{PORT}"
        engine.run(engine.connect().containers.get(b2_container.container_name(lab)), _START, idle_timeout=300)
        self._seen = set()
        polling.until(lambda: self.take_messages() is not None, 60, "ntfy to start", OSError)

    def messages(self, topic=TOPIC):
        """Return all messages of a topic."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{self.url}/{topic}/json?poll=1", timeout=60) as response:
            return [json.loads(line) for line in response]

    def take_messages(self, count=0, timeout=360):
        """Wait up to `timeout` seconds for `count` new messages; return all new messages."""

        def new():
            return [message for message in self.messages() if message["id"] not in self._seen]

        with contextlib.suppress(polling.TimedOut):
            polling.until(lambda: len(new()) >= count, self.lab.timeout(timeout), pause=2)
        messages = new()
        self._seen |= {message["id"] for message in messages}
        print(*messages, sep="\n")
        return messages
