"""`replication_program.py daemon|fence FOLDER`: runs that program for a manager of `replication_site`."""

import errno
import json
import pathlib
import socket
import sys

from omega.apps.run import lease
from omega.replication import fence


def run_daemon(folder):
    import fake_app

    from omega.apps.run import replicas
    from omega.apps.run.runtime import App
    from omega.replication import daemon, host, records
    from omega.system import consul_agent, events, layout

    settings = json.loads((folder / "settings.json").read_text())
    node = settings["node"]
    replicas.SETTINGS = str(folder / "settings.json")
    replicas.CERTIFICATES = str(folder)
    replicas.PORT = settings["port"]
    layout.APP_VERSIONS = str(folder / "versions")
    layout.REPLICA_RECORDS = str(folder / "records")
    daemon.MOUNT_POOL = settings["mount_pool"]
    events.PATH = str(folder / "events")
    consul_agent.URL = settings["consul"]
    consul_agent.own_token = lambda: settings["token"]
    records.PREFIX = settings["prefix"]

    App.stop = fake_app.stop
    App.remove = fake_app.remove
    host.prepare = lambda *_: ""
    host.take_label = lambda _: None

    class Server(daemon._Server):
        def server_bind(self):
            self.server_address = (settings["managers"][node], replicas.PORT)
            super().server_bind()

    class Replica(daemon.Replica):
        def decide(self):
            now = lease.now()
            super().decide()
            (folder / f"decided-at-{now}").touch()

    def connect_unless_cut_off(channel, address, connect=socket.socket.connect):
        lacks_consul = address[1] != replicas.PORT and (folder / "no-consul").exists()
        if lacks_consul or (folder / "cut-off").exists():
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        connect(channel, address)

    daemon._Server = Server
    daemon.Replica = Replica
    socket.socket.connect = connect_unless_cut_off
    daemon.main()


def main(program, folder):
    lease.now = lambda: float((folder.parent / "clock").read_text())
    if program == "fence":
        fence.main()
    else:
        run_daemon(folder)


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]))
