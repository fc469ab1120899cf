"""Many minions in one process, for Salt's Python on a master: `light_minions.py submit|work NAME...`; prints JSON.

Each has its own key and its own connections, through Salt's channels, so the master does what it does for a real
minion. They load no modules and run no states, and answer every job with True.
"""

import asyncio
import contextlib
import json
import os
import resource
import subprocess
import sys
import time

import salt.channel.client
import salt.config
import salt.crypt
import salt.pillar
import salt.utils.secret

FOLDER = "/tmp/light-minions"
TIMEOUT = 600  # seconds for the master's answer
MASTER_CPU = "/sys/fs/cgroup/system.slice/salt-master.service/cpu.stat"


def options(name: str, defaults: dict) -> dict:
    """Return the options of a minion: those of the master's own minion, with another name and key."""
    folder = f"{FOLDER}/{name}"
    os.makedirs(folder, exist_ok=True)
    own = {"id": name, "pki_dir": folder, "sock_dir": folder, "cachedir": folder, "grains": {"id": name}}
    timeouts = {"auth_timeout": TIMEOUT, "request_channel_timeout": TIMEOUT}
    master = {"master_ip": defaults["master"], "master_uri": f"tcp://{defaults['master']}:4506"}
    return defaults | own | timeouts | master


@contextlib.contextmanager
def measured(results: dict, name: str):
    """Store the wall time of a block, and the CPU time that the master has used meanwhile, in seconds."""
    started = time.monotonic()
    cpu_before = master_cpu()
    yield
    results[name] = {"seconds": time.monotonic() - started, "cpu": master_cpu() - cpu_before}


def master_cpu() -> float:
    with open(MASTER_CPU, encoding="ascii") as file:
        return int(file.readline().split()[1]) / 1e6


async def submit(minions: list[dict]) -> dict:
    """Send each minion's key to the master, where it waits to be accepted."""
    for opts in minions:
        with salt.channel.client.AsyncReqChannel.factory(opts, crypt="clear") as channel:
            await salt.crypt.AsyncAuth(opts).sign_in(timeout=TIMEOUT, channel=channel)
    return {}


async def work(minions: list[dict]) -> dict:
    """Let all minions at once log in, fetch their pillars, and answer `salt test.ping`."""
    results = {}
    with measured(results, "login"):
        subscriptions = await asyncio.gather(*map(subscribe, minions))
    with measured(results, "pillar"):
        pillars = await asyncio.gather(*map(fetch_pillar, minions))
    results["pillar"]["bytes"] = len(json.dumps(pillars[-1]))
    names = [opts["id"] for opts in minions]
    with measured(results, "ping"):
        command = ["salt", "--out=json", "--static", "--list", ",".join(names), "test.ping"]
        output = await asyncio.to_thread(subprocess.check_output, command)
    if json.loads(output) != dict.fromkeys(names, True):
        raise RuntimeError(f"not all minions have answered: {output}")
    for subscription in subscriptions:
        subscription.close()
    return results


async def subscribe(opts: dict) -> salt.channel.client.AsyncPubChannel:
    """Log in, and answer all jobs from now on."""
    requests = salt.channel.client.AsyncReqChannel.factory(opts)

    async def answer(payload: dict) -> None:
        job = {key: payload["load"][key] for key in ("jid", "fun")}
        await requests.send({"cmd": "_return", "id": opts["id"], "return": True, "retcode": 0, **job}, timeout=TIMEOUT)

    subscription = salt.channel.client.AsyncPubChannel.factory(opts)
    await subscription.connect()
    subscription.on_recv(answer)
    return subscription


async def fetch_pillar(opts: dict) -> dict:
    """Return a minion's pillar, which must have its secrets."""
    remote = salt.pillar.get_async_pillar(opts, opts["grains"], opts["id"])
    pillar = salt.utils.secret.expose(await remote.compile_pillar())
    await remote.aclose()
    if "rpiomega_secrets" not in pillar:
        raise RuntimeError(f"{opts['id']} has no secrets: {pillar.get('_errors')}")
    return pillar


def main(action: str, *names: str) -> None:
    open_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    defaults = dict(salt.config.minion_config("/etc/salt/minion").items())
    minions = [options(name, defaults) for name in names]
    run = {"submit": submit, "work": work}[action]
    print(json.dumps(asyncio.new_event_loop().run_until_complete(run(minions))), flush=True)
    os._exit(0)  # Salt warns about each channel that is still open


if __name__ == "__main__":
    main(*sys.argv[1:])
