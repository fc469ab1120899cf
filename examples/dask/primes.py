"""`python primes.py [LIMIT]` counts the primes below LIMIT, first on one node and then on all."""

import math
import socket
import sys
import time

from distributed import Client

TASKS = 120  # many more than there are cores, so that a fast node can take over from a slow one


def count_primes(start, stop):
    """Return the number of primes in a range, by trial division."""
    return sum(all(n % d for d in range(2, math.isqrt(n) + 1)) for n in range(max(start, 2), stop))


def run(client, workers, limit):
    """Return (the number of primes below `limit`, the seconds that these workers needed)."""
    started = time.monotonic()
    edges = [limit * number // TASKS for number in range(TASKS + 1)]
    # pure=False: otherwise Dask would return the results of the first run.
    futures = client.map(count_primes, edges[:-1], edges[1:], workers=workers, pure=False)
    return sum(client.gather(futures)), time.monotonic() - started


def main(limit=2_000_000):
    """Print the result and the duration of both runs."""
    with Client("tcp://scheduler:8786") as client:
        client.wait_for_workers(1, timeout=120)
        nodes = client.run(socket.gethostname)  # {worker: its node}
        first = min(nodes.values())
        primes, alone = run(client, [worker for worker in nodes if nodes[worker] == first], limit)
        print(f"{first}: {primes} primes in {alone:.1f} s", flush=True)
        primes, together = run(client, list(nodes), limit)
        print(f"{len({*nodes.values()})} nodes: {primes} primes in {together:.1f} s")
        print(f"speed-up: {alone / together:.2f}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
