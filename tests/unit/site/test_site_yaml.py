"""Values that YAML converts implicitly get the same verdict on the workstation and on the master."""

import pytest
from site_problems import kinds, on_master, on_workstation

from omega.board.site import file as site_file
from rpiomega.site import SiteError, load

HEAD = "rpiomega:\n  cluster: home\n  nodes:\n    pi1:\n      address: 192.168.1.10\n      roles: [master, manager]\n"


def verdicts(tmp_path, lines, head=HEAD):
    """Return the workstation's and the master's errors for a file, each as one string; empty if it is valid."""
    path = tmp_path / "site.sls"
    path.write_bytes(head.encode() + (lines if isinstance(lines, bytes) else lines.encode()))
    try:
        load(path)
        here = ""
    except SiteError as error:
        here = str(error)
    try:
        site = site_file.read(str(tmp_path))
        there = "\n".join(map(str, on_master(site)))
    except ValueError as error:
        there = str(error)
    return here, there


LABEL = "      labels: {{rack: {}}}\n"
ODD = ["010", "1:30", "0x10", "0b11", "1_000", "+5", "-0", "12:34:56", "190:20:30", "007"]


@pytest.mark.parametrize("value", ODD)
def test_a_label_that_yaml_would_convert_needs_quotes(tmp_path, value):
    here, there = verdicts(tmp_path, LABEL.format(value))
    line = len(HEAD.splitlines()) + 1
    for said in (here, there):
        assert f"site.sls:{line}: " in said and f'"{value}"' in said
    assert verdicts(tmp_path, LABEL.format(f'"{value}"')) == ("", "")


@pytest.mark.parametrize(
    "value", ["8", "-3", "0", "a", "1e3", "1.2.3", '"010"', "'1:30'", "!!str 010", "0o10", "host:1"]
)
def test_an_unambiguous_label_is_accepted(tmp_path, value):
    assert verdicts(tmp_path, LABEL.format(value)) == ("", "")


REFUSED = [
    LABEL.format("yes"),
    LABEL.format("28.5"),
    LABEL.format(".inf"),
    LABEL.format("2026-01-02"),
    LABEL.format("~"),
    "      labels: {010: a}\n",
    "      labels: {on: a}\n",
    "      labels: {a: b, a: c}\n",
    "      host: 192.168.1.57:2222\n",
    "      host: '[192.168.1.57]:22'\n",
    "      host: pi@192.168.1.57\n",
    "      host: ssh://192.168.1.57\n",
    "      host: 192.168.1.300\n",
    "      host: 192.168.57\n",
    "      host: 3232235833\n",
    "      host: '3232235833'\n",
    "      host: 1:2\n",
    "      host: 'fe80::1::2'\n",
    "      host: 'raspberrypi.local:22'\n",
    "      host: '-oProxyCommand=x'\n",
    "      interface: no\n",
    "  users: {port: 022}\n",
    "  users: {port: 1:30}\n",
    "  users: {admin: no}\n",
    "  users: {admin: 0123}\n",
    "  system: {locale: 1.5}\n",
    "  system: {timezone: 2026-01-01}\n",
    "  network: {prefix: 0x18}\n",
    "  network: {prefix: 24.0}\n",
    "  network: {wifi: {ssid: 0123}}\n",
    "  network: {wifi: {ssid: yes}}\n",
    "  network: {wifi: {ssid: ''}}\n",
    "  network: {wifi: {ssid: " + "ä" * 17 + "}}\n",
    "  network: {wifi: {ssid: " + "a" * 33 + "}}\n",
    "  network: {wifi: {ssid: home, country: NO}}\n",
    "  network: {wifi: {ssid: home, country: no}}\n",
    "  network: {wifi: {ssid: home, country: Germany}}\n",
    "  docker: {version: 28.10}\n",
    "  docker: {version: 28.5}\n",
    "  docker: {daemon: {mtu: 01400}}\n",
    "  docker: {daemon: {a: {b: 1:30}}}\n",
    "  docker: {daemon: {a: .inf}}\n",
    "  docker: {daemon: {010: a}}\n",
    "  docker: {daemon: {a: 2026-01-01}}\n",
    "  docker: {version: 28.5}\n",
    "  upgrades: {start: '0２:30'}\n",
    "  time: {servers: ['192.168.1.1:123']}\n",
    "  b2: {credentials: {pi1: 8080}}\n",
    "  swarm: {cert_expiry: 90}\n",
    "  packages: &a {extra: *a}\n",
    LABEL.format("="),
    LABEL.format("<<"),
    LABEL.format("!foo a"),
    LABEL.format("2026-13-45"),
    LABEL.format("2026-01-02T10:00:00+99:99"),
    LABEL.format("1" * 5000),
    LABEL.format('"\\ud83d\\ude00"'),
    "  docker: {daemon: {a: !!binary aGk=}}\n",
    "  docker: {daemon: {a: !!set {b}}}\n",
    "  docker: {daemon: {a: !!omap [b: 1]}}\n",
    "  docker: {daemon: {a: !!pairs [b: 1]}}\n",
    "  docker: {daemon: {a: !!python/object:os.system x}}\n",
    "  docker: {daemon: {a: '{{ x }}'}}\n",
    "  users: {admin: pi} # {{ x }}\n",
    b"  cluster2: caf\xe9\n",
    "\tusers: {}\n",
]


@pytest.mark.parametrize("lines", REFUSED)
def test_both_sides_reject(tmp_path, lines):
    here, there = verdicts(tmp_path, lines)
    assert here and there
    assert "Traceback" not in here + there
    assert len(here) < 400 and len(there) < 400


LAST = f"site.sls:{len(HEAD.splitlines()) + 1}: "


@pytest.mark.parametrize("lines", REFUSED[REFUSED.index(LABEL.format("=")) : -2])
def test_both_sides_report_the_line(tmp_path, lines):
    for said in verdicts(tmp_path, lines):
        assert LAST in said


TAKEN = [
    LABEL.format('"="'),
    LABEL.format("!!str 010"),
    LABEL.format("😀"),
    "      host: fe80::1%eth0\n",
    "      host: '2001:db8::1'\n",
    "      host: pi1\n",
    "      host: raspberrypi.local\n",
    "      host: my_pi.example.com\n",
    "  network: {wifi: {ssid: " + "ä" * 16 + "}}\n",
    '  network: {wifi: {ssid: "0123", country: "NO"}}\n',
    '  network: {wifi: {ssid: "yes"}}\n',
    "  network: {wifi: {ssid: 'a b: #c'}}\n",
    "  network: {manage: no}\n",
    "  users: {port: 2222}\n",
    '  upgrades: {start: "02:30"}\n',
    "  upgrades: {start: 02:30}\n",
    "  docker: {daemon: {mtu: 1400, debug: true, a: 1.5, b: null}}\n",
    "  packages: &a {extra: [vim]}\n",
]


@pytest.mark.parametrize("lines", TAKEN)
def test_both_sides_accept(tmp_path, lines):
    assert verdicts(tmp_path, lines) == ("", "")


MERGED = """\
    pi2: &x {address: 192.168.1.11, roles: [worker]}
    pi3: &y {<<: *x, address: 192.168.1.12}
"""


@pytest.mark.parametrize("merged", ["[*y, *x]", "[*x, *x]", "[{roles: [worker]}, *y]"])
def test_a_key_in_several_merged_mappings_is_rejected_as_in_salt(tmp_path, merged):
    for said in verdicts(tmp_path, f"{MERGED}    pi4: {{<<: {merged}, address: 192.168.1.13}}\n"):
        assert f"site.sls:{len((HEAD + MERGED).splitlines()) + 1}: " in said
        assert "`roles`" in said
        assert "address`" not in said


@pytest.mark.parametrize("node", ["<<: [*y, *x], roles: [worker]", "<<: *y", "<<: [*y, {interface: eth0}]"])
def test_a_key_in_one_merged_mapping_or_the_node_is_accepted(tmp_path, node):
    assert verdicts(tmp_path, f"{MERGED}    pi4: {{{node}, address: 192.168.1.13}}\n") == ("", "")


def test_a_comment_may_have_jinja_where_salt_does_not_render_it(tmp_path):
    assert verdicts(tmp_path, "  # {{ x }}\n", f"#!yaml\n{HEAD}") == ("", "")
    assert all(verdicts(tmp_path, "  # {{ x }}\n"))


def test_non_ascii_digits_are_not_an_address(tmp_path):
    here, there = verdicts(tmp_path, "", HEAD.replace("192.168.1.10", "1٩2.168.1.10"))
    assert "nodes.pi1.address: " in here and "nodes.pi1.address: " in there


def test_a_byte_order_mark_is_accepted(tmp_path):
    assert verdicts(tmp_path, "", "\ufeff" + HEAD) == ("", "")


SHIFTED = """
rpiomega:
  cluster: home
  nodes:
    pi-1: {host: 192.168.1.57, address: 192.168.1.58, roles: [master, manager]}
    pi-2: {host: HOST, address: 192.168.1.59}
"""


@pytest.mark.parametrize("host", ["192.168.1.58", "pi-1", "PI-1.local", "pi-1.lan", "Pi-1.fritz.box"])
def test_a_host_that_is_another_nodes_target_address_is_rejected(tmp_path, host):
    path = tmp_path / "site.sls"
    path.write_text(SHIFTED.replace("HOST", host))
    with pytest.raises(SiteError) as caught:
        load(path)
    (problem,) = caught.value.problems
    assert problem.kind == "conflict"
    if host.startswith("192"):
        assert problem.key == ("rpiomega", "nodes", "pi-1", "address") and "pi-2" in problem.message
    else:
        assert problem.key == ("rpiomega", "nodes", "pi-2", "host") and "pi-1" in problem.message


@pytest.mark.parametrize(("one", "two"), [("pi.local", "PI.local."), ("fe80::1%eth0", "fe80:0::1%eth0")])
def test_one_host_in_two_spellings_is_one_host(tmp_path, one, two):
    text = SHIFTED.replace("192.168.1.57", f"'{one}'").replace("HOST", f"'{two.rstrip('.')}'")
    assert kinds(on_workstation(tmp_path, text)) == [("nodes.pi-2.host", "duplicate")]


def test_an_unclosed_bracket_is_reported_with_the_line_that_opens_it(tmp_path):
    for message in verdicts(tmp_path, "  users: {admin: pi\n  system: {}\n"):
        assert "line 7" in message
