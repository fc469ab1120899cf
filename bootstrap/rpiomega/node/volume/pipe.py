"""One end of a copy as a process on a board: messages on its standard input and output (`wire`)."""

from __future__ import annotations

import base64
import errno
from typing import IO, Any

from omega.core.errors import Failure
from rpiomega.node.errors import StepError
from rpiomega.node.volume import place, wire
from rpiomega.node.volume.receive import Receiver
from rpiomega.node.volume.send import Sender


def main(job: dict[str, Any], source: IO[bytes], out: IO[bytes]) -> int:
    """Carry out the messages until they end; return 0, or 1 after sending a message with the failure.

    :param job: pipe: `send` or `receive`; name: of the volume; for `receive` its labels, and the images that its
        services need
    """
    _say(out, **wire.HELLO)
    try:
        if job["pipe"] == "send":
            _sending(job["name"], source, out)
        else:
            _receiving(job, source, out)
    except EOFError:
        return 0
    except Failure as error:
        _say(out, failed=error.cause, hint=error.hint)
    except OSError as error:
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        hint = "free some space (`df -h`), then run the same command again" if full else "see `dmesg` on that node"
        _say(out, failed=f"{error.strerror} ({error.filename or job['name']})", hint=hint)
    return 1


def _say(out: IO[bytes], **header: object) -> None:
    wire.write(out, header)
    out.flush()


def _sending(name: str, source: IO[bytes], out: IO[bytes]) -> None:
    found = place.inspect(name)
    if not found:
        raise StepError(f"there is no volume {name} any more", "see `docker volume ls` on that node")
    sender = Sender(found["Mountpoint"])
    _say(out, ready=True)
    while True:
        order = wire.read(source)[0]
        if "path" in order:
            sender.known[order["path"]] = None, base64.b64decode(order["digests"])
            continue
        if order["quiet"] and place.users(name):
            names = " ".join(one["Names"][0].lstrip("/") for one in place.users(name))
            hint = f"`docker stop {names}`, then run the same command again"
            raise StepError(f"containers still use volume {name}: {names}", hint)
        sender.send(out, order["quiet"])
        _say(out, end=True)


def _receiving(job: dict[str, Any], source: IO[bytes], out: IO[bytes]) -> None:
    folder, lock = place.prepare(job["name"], job["labels"])
    with lock:
        receiver = Receiver(folder)
        receiver.known(out)
        _say(out, ready=True, missing=[why for image in job["images"] if (why := place.fetch(image))])
        while True:
            order = wire.read(source)[0]
            if "put" in order:
                place.put(job["name"], order["put"])
            _say(out, end={} if "put" in order else receiver.take(source))
