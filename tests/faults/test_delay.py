"""delay.py delays real packets as requested, on the loopback of a separate network namespace."""

import contextlib
import os
import subprocess
import sys

import pytest

from rpiomega_lab import image

QUEUE, MEAN, JITTER, QUIET = 7, 0.4, 0.1, 0.8
START = f"""
ip link set lo up && iptables -w -I INPUT -i lo -p udp -j NFQUEUE --queue-num {QUEUE} || exit 77
exec {sys.executable} {image.FILES / "delay.py"} {QUEUE} {MEAN} {JITTER}"""
# Sends itself one packet at a time, each after an idle period; prints each latency.
SEND = f"""
import socket, time
link = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
link.bind(("127.0.0.1", 0))
link.settimeout(5)
for number in range(4):
    time.sleep({QUIET})
    began = time.monotonic()
    link.sendto(b"x", link.getsockname())
    try:
        link.recv(10)
        print(time.monotonic() - began, flush=True)
    except TimeoutError:
        print("lost", flush=True)
        break
"""


@contextlib.contextmanager
def delayed(loss):
    """Yield a function that runs Python where UDP packets are held back and `loss` of them are dropped."""
    command = ["unshare", "--net", "sh", "-c", f"{START} {loss} 60"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            if process.stdout.readline() != "ready\n":
                why = process.stderr.read()
                if process.wait() == 77:
                    pytest.skip(f"no network namespace or no NFQUEUE here: {why.strip()}")
                raise AssertionError(why)
            enter = ["nsenter", f"--net=/proc/{process.pid}/ns/net", sys.executable, "-c"]
            yield lambda code: subprocess.run(
                [*enter, code], capture_output=True, text=True, timeout=60, check=True
            ).stdout.split()
        finally:
            process.kill()


pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace with iptables needs root")


def test_a_packet_on_an_idle_link_gets_the_requested_delay():
    with delayed(loss=0) as run:
        took = [float(word) for word in run(SEND)]
    assert len(took) == 4
    assert min(took) >= MEAN - JITTER, took


def test_a_lost_packet_does_not_arrive():
    with delayed(loss=1) as run:
        assert run(SEND) == ["lost"]
