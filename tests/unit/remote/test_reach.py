"""Which machine is a node: several real SSH servers, each with its own host key, boot and mark."""

import getpass
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from rpiomega.remote import reach
from rpiomega.remote.ssh import Settings, SshError
from rpiomega.site import Site

HOST, ADDRESS, OTHER = "127.0.0.57", "127.0.0.58", "127.0.0.59"


def site(host=HOST, address=ADDRESS, **more):
    """Return a site whose node pi-1 is at `host` now; `more`: other nodes."""
    nodes = {"pi-1": {"host": host, "address": address, "roles": ["master", "manager"]}, **more}
    return Site.model_validate(
        {"cluster": "home", "nodes": {name: {**node, "name": name} for name, node in nodes.items()}}
    )


@pytest.fixture
def login(tmp_path, pool):
    """Return a function that connects to a node; the connection's `said` has the warnings."""

    def make(server, made=None, node="pi-1", config="", any_mark=False, **settings):
        path = tmp_path / "config"
        path.write_text(config)
        values = {
            "user": getpass.getuser(),
            "port": server.port,
            "identity": server.folder / "key",
            "known_hosts": tmp_path / "known hosts",
            "config": path,
        } | settings
        said = []
        made = made or site()
        board = reach.board(pool(Settings(**values), warn=said.append), made, made.nodes[node], any_mark=any_mark)
        board.said = said
        return board

    return make


def refused(board):
    """Return the error a connection ends in."""
    with pytest.raises(SshError) as caught:
        board.connect(0)
    return caught.value


def finger(server):
    """Return the fingerprint of a server's host key."""
    line = ["ssh-keygen", "-l", "-f", server.folder / "host.pub"]
    return subprocess.run(line, capture_output=True, text=True, check=True).stdout.split()[1]


def know(tmp_path, server, *names):
    """Record a server's host key, as an earlier connection would."""
    key = (server.folder / "host.pub").read_text()
    with (tmp_path / "known hosts").open("a") as stream:
        stream.writelines(f"[{name}]:{server.port} {key}" for name in names)


@pytest.mark.parametrize("known", ["nothing", "other", "both"])
@pytest.mark.parametrize("config", ["", "Host *\n UserKnownHostsFile /dev/null\n StrictHostKeyChecking no\n"])
def test_another_machine_at_the_target_address_is_refused(machines, login, tmp_path, known, config):
    fresh, pihole = machines("fresh", HOST), machines("pihole", ADDRESS)
    if known != "nothing":
        know(tmp_path, pihole, ADDRESS)
    if known == "both":
        know(tmp_path, fresh, HOST)
    board = login(fresh, config=config, **({"known_hosts": None} if config else {}))
    error = refused(board)
    assert error.kind == "identity"
    assert error.kind == "identity" and ADDRESS in error.message and finger(pihole) in error.message
    assert "unused address" in error.hint
    assert board.at == ""
    if config:
        assert any("stores no host keys for" in line for line in board.said)


def test_the_host_key_identifies_the_node_at_its_target_address(machines, login, tmp_path):
    server = machines("pi", HOST, ADDRESS)
    assert login(server).connect(0) == ADDRESS
    know(tmp_path, server, ADDRESS)
    assert login(server).connect(0) == ADDRESS


def test_host_key_identifies_the_node_when_host_is_unreachable(machines, login, tmp_path):
    server = machines("pi", ADDRESS)
    know(tmp_path, server, HOST)
    assert login(server).connect(0) == ADDRESS


def test_the_former_address_of_a_node_that_has_moved_is_not_reported(machines, login, tmp_path):
    know(tmp_path, machines("pi", OTHER), HOST, ADDRESS)
    error = refused(login(machines("next-lease", HOST)))
    assert ADDRESS in error.message and HOST not in str(error)


def test_host_is_used_while_the_address_is_free(machines, login):
    server = machines("pi", HOST)
    assert login(server).connect(0) == HOST


def probed_ahead(board):
    reach.probe_addresses(board.pool, board.site, [board.node.name])
    board.pool.is_free[ADDRESS].result()
    return board


def test_only_the_selected_nodes_are_probed(machines, login):
    other = {"host": HOST, "address": OTHER, "roles": ["worker"]}
    board = probed_ahead(login(machines("pi", HOST), site(**{"pi-2": other})))
    assert list(board.pool.is_free) == [ADDRESS]


def test_a_free_address_is_probed_once_until_the_board_moves(machines, login, monkeypatch):
    board = probed_ahead(login(machines("pi", HOST)))
    with monkeypatch.context() as patch:
        patch.delattr(reach.BoardConnection, "_probe")
        assert (board.connect(0), board.connect(0)) == (HOST, HOST)
    board.end_master()
    machines("moved", ADDRESS, mark=("home", "pi-1"))
    assert board.connect(0) == ADDRESS


def test_an_address_in_use_is_refused_after_an_early_probe(machines, login):
    fresh, _pihole = machines("fresh", HOST), machines("pihole", ADDRESS)
    assert refused(probed_ahead(login(fresh))).kind == "identity"


def test_a_board_that_boots_after_an_early_probe_is_found_at_its_address(machines, login):
    board = probed_ahead(login(machines("unrelated", OTHER)))
    machines("pi", ADDRESS, mark=("home", "pi-1"))
    assert board.connect(0) == ADDRESS


def test_the_mark_of_this_site_and_node_is_enough(machines, login):
    server = machines("pi", ADDRESS, mark=("home", "pi-1"))
    assert login(server).connect(0) == ADDRESS


@pytest.mark.parametrize("mark", [("home", "pi-2"), ("elsewhere", "pi-1"), None])
def test_foreign_or_missing_mark_is_refused(machines, login, mark):
    server = machines("other", ADDRESS, mark=mark)
    error = refused(login(server))
    assert error.kind == "identity"
    assert error.kind == "identity" and finger(server) in error.message
    assert f"delete `host: {HOST}`" in error.hint


def test_the_next_fresh_board_under_the_old_name_is_not_the_node(machines, login):
    machines("fresh", HOST)
    board = login(machines("pi", ADDRESS, mark=("home", "pi-1")))
    assert board.connect(0) == ADDRESS
    (warning,) = board.said
    assert HOST in warning and "`host`" in warning


def test_shifted_addresses_reach_two_boards(machines, login, tmp_path):
    first, second = machines("first", HOST), machines("second", ADDRESS, mark=("home", "pi-2"))
    know(tmp_path, first, HOST)
    know(tmp_path, second, ADDRESS)
    made = site(**{"pi-2": {"host": ADDRESS, "address": OTHER, "roles": ["worker"]}})
    neighbour = login(second, made, "pi-2")
    assert neighbour.connect(0) == ADDRESS  # its open connection proves nothing about pi-1
    error = refused(reach.board(neighbour.pool, made, made.nodes["pi-1"]))
    assert error.kind == "identity" and "pi-2" in error.message and finger(second) in error.message


def test_a_copied_card_at_the_target_address_is_another_machine(machines, login, tmp_path):
    first = machines("first", HOST)
    machines("copy", ADDRESS, like=first)
    know(tmp_path, first, HOST)
    assert refused(login(first)).kind == "identity"


def test_shared_host_key_alias_does_not_identify_a_node(machines, login, tmp_path):
    first, second = machines("first", HOST), machines("second", ADDRESS)
    with (tmp_path / "known hosts").open("w") as stream:
        stream.writelines(f"pis {(server.folder / 'host.pub').read_text()}" for server in (first, second))
    assert refused(login(first, config="HostKeyAlias pis\n")).kind == "identity"


def test_a_reinstalled_board_gets_a_hint_to_remove_its_host_key(machines, login, tmp_path):
    server = machines("pi", HOST, ADDRESS)
    know(tmp_path, server, HOST, ADDRESS)
    server.stop()
    server.new_host_key()
    server.start()
    error = refused(login(server))
    assert error.kind == "host key"
    for name in (HOST, ADDRESS):
        subprocess.run(
            ["ssh-keygen", "-R", f"[{name}]:{server.port}", "-f", tmp_path / "known hosts"],
            check=True,
            capture_output=True,
        )
    assert login(server).connect(0) == ADDRESS


def test_without_host_a_board_with_the_mark_of_another_node_is_refused(machines, login):
    server = machines("pi", ADDRESS, mark=("home", "pi-2"))
    made = site(host="", **{"pi-2": {"address": OTHER, "roles": ["worker"]}})
    error = refused(login(server, made))
    assert error.message == f"{ADDRESS} is pi-2, not pi-1"
    assert login(server, made, any_mark=True).connect(0) == ADDRESS


def test_users_strict_host_key_checking_is_respected(machines, login):
    server = machines("pi", HOST)
    error = refused(login(server, config="StrictHostKeyChecking yes\n"))
    assert error.kind == "host key"
    assert error.kind == "host key" and "strict" in error.message


def test_port_key_and_proxy_of_the_host_apply_to_the_address(machines, login, tmp_path):
    server = machines("pi", HOST, ADDRESS)
    jumped = tmp_path / "jumped"
    proxy = f"{sys.executable} -c 'import sys; open(sys.argv[1], \"a\").write(sys.argv[2] + chr(10))' {jumped} %h; "
    config = (
        f"Host pi1\n HostName {HOST}\n Port {server.port}\n IdentityFile {server.folder}/key\n"
        f' ProxyCommand sh -c "{proxy.replace(chr(34), chr(92) + chr(34))}exec {dial(server)} %h %p"\n'
    )
    board = login(server, site(host="pi1"), config=config, port=22, identity=None)
    assert board.connect(0) == ADDRESS
    assert ADDRESS in jumped.read_text().split()
    assert board.run("echo here").stdout == b"here\n"


def dial(server):
    """Return a command that connects its input and output with an address and a port."""
    script = server.folder / "dial.py"
    script.write_text(
        "import os, select, socket, sys\n"
        "link = socket.create_connection((sys.argv[1], int(sys.argv[2])))\n"
        "while True:\n"
        "    for end in select.select([link, 0], [], [])[0]:\n"
        "        data = link.recv(65536) if end is link else os.read(0, 65536)\n"
        "        if not data:\n"
        "            sys.exit()\n"
        "        os.write(1, data) if end is link else link.sendall(data)\n"
    )
    return f"{sys.executable} {script}"


def test_jump_host_applies_to_the_address(machines, login):
    server, jump = machines("pi", HOST, ADDRESS), machines("jump", OTHER)
    login_lines = f" IdentityFile {server.folder}/key\n UserKnownHostsFile /dev/null\n StrictHostKeyChecking no\n"
    config = (
        f"Host jump\n HostName {OTHER}\n Port {jump.port}\n{login_lines}"
        f"Host pi1\n HostName {HOST}\n Port {server.port}\n ProxyJump jump\n"
    )
    board = login(server, site(host="pi1"), config=config, port=22)
    assert board.connect(0) == ADDRESS
    assert (
        "proxyjump jump"
        in subprocess.run(
            [*board.argv()[:1], "-G", *board.argv()[1:]], capture_output=True, text=True, check=True
        ).stdout
    )


def test_a_proxy_to_one_machine_is_not_used_for_the_address(machines, login):
    server = machines("pi", HOST)
    config = f"Host pi1\n ProxyCommand {dial(server)} {HOST} {server.port}\n"
    board = login(server, site(host="pi1"), config=config)
    assert board.connect(0) == "pi1"
    assert board.via == {}


INTERACTIVE = {
    "a program at login": "RemoteCommand /bin/false\n RequestTTY force",
    "a program here": "PermitLocalCommand yes\n LocalCommand touch {folder}/escaped",
    "a forwarded port that is taken": "LocalForward {port} localhost:22\n ExitOnForwardFailure yes",
    "a forwarded port there": "RemoteForward {port} localhost:22\n ExitOnForwardFailure yes",
    "a shared connection of the owner": "ControlMaster yes\n ControlPath {folder}/owner\n ControlPersist yes",
    "no input": "StdinNull yes",
    "the background": "ForkAfterAuthentication yes",
    "no session": "SessionType none",
    "a tunnel": "Tunnel yes",
    "a terminal": "RequestTTY force\n EscapeChar a",
    "no check of loopback": "NoHostAuthenticationForLocalhost yes",
    "an address check": "CheckHostIP yes",
    "the language": "SendEnv LANG LC_*",
}


@pytest.mark.parametrize("config", INTERACTIVE.values(), ids=INTERACTIVE)
def test_interactive_ssh_settings_are_overridden(machines, login, tmp_path, config):
    server = machines("pi", HOST, ADDRESS)
    config = "Host *\n " + config.format(folder=tmp_path, port=server.port) + "\n"
    board = login(server, config=config)
    assert board.connect(0) == ADDRESS
    done = board.run("cat; exit 3", stdin=b"aba\0\n")
    assert (done.returncode, done.stdout) == (3, b"aba\0\n")
    assert not (tmp_path / "escaped").exists() and not (tmp_path / "owner").exists()


def test_errors_are_classified_in_any_locale(machines, login, monkeypatch):
    for name in ("LANG", "LC_ALL", "LANGUAGE"):
        monkeypatch.setenv(name, "de_DE.UTF-8")
    board = login(machines("pi", OTHER))
    assert board.pool.settings.user and refused(board).kind == "refused"


@pytest.mark.parametrize("folder", ["a b", "50%", "it's"])
def test_odd_names_of_key_and_known_hosts(machines, login, tmp_path, folder):
    server, place = machines("pi", HOST), tmp_path / folder
    place.mkdir()
    (server.folder / "key").rename(place / "key")
    board = login(server, identity=place / "key", known_hosts=place / "known_hosts")
    assert board.connect(0) == HOST
    assert HOST in (place / "known_hosts").read_text()


def test_the_node_is_found_under_its_new_mdns_name(machines, tmp_path):
    """The bootstrap renamed the board and was interrupted, so its previous name no longer resolves."""
    server = machines("pi", HOST)
    hosts, script = tmp_path / "hosts", tmp_path / "run.py"
    hosts.write_text(f"127.0.0.1 localhost\n{HOST} pi-1.local\n")
    know_line = f"[fresh.local]:{server.port} {(server.folder / 'host.pub').read_text()}"
    (tmp_path / "known_hosts").write_text(know_line)
    script.write_text(
        "import sys; from pathlib import Path; sys.path.insert(0, sys.argv[1])\n"
        "from test_reach import site, reach, Settings\n"
        "from rpiomega.remote.ssh import Pool\n"
        "made, folder = site(host='fresh.local'), Path(sys.argv[2])\n"
        f"settings = Settings({getpass.getuser()!r}, {server.port}, folder / 'key', folder / 'known_hosts')\n"
        "with Pool(settings) as pool:\n"
        "    board = reach.board(pool, made, made.nodes['pi-1'])\n"
        "    print(board.connect(0), board.run('echo here').stdout)\n"
    )
    here = shlex.join([sys.executable, str(script), str(Path(__file__).parent), str(tmp_path)])
    done = subprocess.run(
        ["unshare", "-m", "sh", "-c", f"mount --bind {hosts} /etc/hosts && exec {here}"],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.stdout == "pi-1.local b'here\\n'\n", done.stderr
