"""One end of a copy: a process on a board that exchanges `wire` messages on its standard input and output."""

from __future__ import annotations

import base64
import errno
from typing import IO, Any

from omega.core.errors import Failure
from rpiomega.node.errors import StepError
from rpiomega.node.volume import local, wire
from rpiomega.node.volume.receive import Receiver
from rpiomega.node.volume.send import Sender


def main(job: dict[str, Any], source: IO[bytes], out: IO[bytes]) -> int:
    """Serve requests until the input ends; return 0, or 1 after reporting a failure.

    :param job: ``pipe`` (``send`` or ``receive``) and the volume's ``name``; for ``receive`` also the volume's
        ``labels`` and the ``images`` to pull
    """
    _reply(out, **wire.HELLO)
    try:
        if job["pipe"] == "send":
            _run_sender(job["name"], source, out)
        else:
            _run_receiver(job, source, out)
    except EOFError:
        return 0
    except Failure as error:
        _reply(out, failed=error.message, hint=error.hint)
    except OSError as error:
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        hint = "free some space (`df -h`), then run the same command again" if full else "see `dmesg` on that node"
        _reply(out, failed=f"{error.strerror} ({error.filename or job['name']})", hint=hint)
    return 1


def _reply(out: IO[bytes], **header: object) -> None:
    wire.write(out, header)
    out.flush()


def _run_sender(name: str, source: IO[bytes], out: IO[bytes]) -> None:
    volume = local.inspect(name)
    if not volume:
        raise StepError(f"volume {name} no longer exists", "see `docker volume ls` on that node")
    sender = Sender(volume["Mountpoint"])
    _reply(out, ready=True)
    while True:
        request = wire.read(source)[0]
        if "path" in request:
            sender.known[request["path"]] = None, base64.b64decode(request["digests"])
            continue
        if request["final"] and local.containers(name):
            names = " ".join(container["Names"][0].lstrip("/") for container in local.containers(name))
            hint = f"`docker stop {names}`, then run the same command again"
            raise StepError(f"containers still use volume {name}: {names}", hint)
        sender.send(out, request["final"])
        _reply(out, end=True)


def _run_receiver(job: dict[str, Any], source: IO[bytes], out: IO[bytes]) -> None:
    folder, lock = local.prepare(job["name"], job["labels"])
    with lock:
        receiver = Receiver(folder)
        receiver.send_digests(out)
        _reply(out, ready=True, pull_errors=[error for image in job["images"] if (error := local.pull(image))])
        while True:
            request = wire.read(source)[0]
            if "install" in request:
                local.install(job["name"], request["install"])
                _reply(out, end={})
            else:
                _reply(out, end=receiver.receive(source))
