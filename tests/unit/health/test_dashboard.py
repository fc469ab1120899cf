"""`rpiomega dashboard`: the page's content, its sources and its server. tests/lab has the tests with a browser."""

import dataclasses
import json
import re
import socket
import struct
import threading
import urllib.request
from urllib.parse import parse_qsl, urlsplit

import dashboard_data as data
import pytest
import yaml
from click.testing import CliRunner
from fake_node import FakeNode

from omega.agent.board import Board
from omega.apps.model.naming import folder_of
from omega.apps.model.state import ServiceState
from omega.board import usage
from omega.health.facts.model import NodeFacts
from omega.health.facts.node import read_facts
from omega.health.monitoring.history import History, PastAlert, read_metric_history
from omega.repository.backup_requests import BackupRequest
from omega.system import events, local_api, schema
from omega.system.errors import Failure
from rpiomega.commands import cli
from rpiomega.errors import BadInput, NodeError
from rpiomega.health import site_outline
from rpiomega.health.dashboard import apps, facts, gauges, login, page, server, timeline, workstation
from rpiomega.health.status.evaluate import evaluate
from rpiomega.output.finding import grouped
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session

PLOT = '<svg class="plot"'


def sections(snapshot):
    return data.sections(page.render(snapshot, live=False))


@pytest.mark.parametrize("down", [[], ["pi-2"], ["pi-1", "pi-2"], list(data.ROLES)])
def test_the_page_has_every_node_and_the_findings_of_status(down):
    snapshot = data.snapshot(down)
    shown, findings = sections(snapshot), evaluate(snapshot.cluster)
    assert bool(shown["findings"]) == bool(findings) == bool(down)
    assert [finding.message for finding in findings if finding.message not in shown["findings"]] == []
    assert [name for name in data.ROLES if name not in shown["nodes"]] == []
    assert page.summarize(snapshot.cluster, findings, down, []).severity == ("error" if down else "ok")


@pytest.mark.parametrize("down", [["pi-2"], ["pi-1"], ["pi-4"], ["pi-2", "pi-4"]])
def test_each_dead_board_is_one_row_with_its_consequences(down):
    findings = evaluate(data.snapshot(down).cluster)
    assert [finding.node for finding, _ in grouped(findings)] == down and len(findings) > len(down)


def test_a_finding_that_nodes_share_is_one_row_with_one_command():
    cluster = data.snapshot().cluster
    for backup in cluster.backups.values():
        del backup.state["proven"]
    ((finding, _),) = grouped(evaluate(cluster))
    assert finding.hint.split()[-4:] == finding.node.split(", ") == list(data.ROLES)


def test_the_summary_tells_the_quorum_margins_apart():
    clusters = [data.snapshot(down).cluster for down in ([], ["pi-4"], ["pi-2"], ["pi-1", "pi-2"])]
    healthy, no_worker, no_margin, no_quorum = (page.summarize(cluster, [], [], []).margin for cluster in clusters)
    assert healthy == no_worker and len({healthy, no_margin, no_quorum}) == 3


def tiles(snapshot):
    return {tile.name: tile for tile in apps.tiles(snapshot.cluster)}


def test_apps_come_first_with_their_links_and_facts_and_without_our_own_services():
    reported = data.facts()
    reported["pi-2"]["apps"]["notes"]["is_outdated"] = True
    snapshot = data.snapshot(reported=reported)
    html, found = page.render(snapshot, live=False), tiles(snapshot)
    assert list(data.sections(html))[:3] == ["summary", "shortcuts", "apps"] and "traefik" not in html
    assert {name: tile.urls + tile.ports for name, tile in found.items()} == {
        "dns": ["192.168.1.13:53/udp"],
        "notes": ["https://notes.local"],
        "shop": ["https://shop.local"],
    }
    assert list(found["notes"].details.values()) == ["pi-2", "notes 3.1", "3 d ago", "42.0 MB", "0 min ago"]
    assert 'href="https://notes.local"' in html and "rpiomega update notes" in data.tiles(html)["notes"]


@pytest.mark.parametrize(
    ("host", "domain"), [("home.local", "local"), ("127.0.0.1", "local"), ("home.example.org", "example.org")]
)
def test_an_icon_opens_its_app_in_the_pages_own_domain_or_else_its_details(host, domain):
    app = server.create_app(server.LivePage(lambda: data.twelve_apps(["pi-4"])), [host])
    targets = data.shortcuts(app.test_client().get(base_url=f"https://{host}").text)
    assert (len(targets), targets["immich"]) == (11, f"https://immich.{domain}")
    assert targets["jellyfin"] == "#app-jellyfin"


def test_an_app_without_a_page_has_no_icon_but_its_details_and_its_failure_show():
    snapshot = data.twelve_apps()
    html = page.render(snapshot, live=False)
    assert "mosquitto" not in data.shortcuts(html) and "mosquitto" in data.tiles(html)
    assert "mosquitto" in sections(snapshot)["survival"]
    snapshot.cluster.facts["pi-1"].apps["mosquitto"].services["web"] = ServiceState("down")
    assert "mosquitto" in sections(snapshot)["summary"]


def test_a_new_app_counts_as_backed_up_only_once_a_backup_has_saved_it():
    snapshot = data.snapshot()
    backup = snapshot.cluster.backups["pi-2"]
    group = {"name": f"volume:{folder_of('notes')}"}
    backup.state["last"] = {"ok": True, "groups": [{"name": "volume:shop_db"}, {**group, "ok": False}]}
    assert tiles(snapshot)["notes"].details["Backup"] == "none yet"
    backup.requests.append(BackupRequest("notes", [], [], time=data.NOW))
    assert tiles(snapshot)["notes"].details["Backup"] == "pending"
    assert 'id="summary" class="ok"' in page.render(snapshot, live=False)
    backup.requests.clear()
    backup.state["first_backups"] = {"notes": {"groups": [group], "ended": data.NOW - 300}}
    assert tiles(snapshot)["notes"].details["Backup"] == "5 min ago"


def test_the_owner_names_hides_and_adds_tiles():
    own = {"notes": {"name": "Zettel"}, "shop": {"hidden": True}, "dns": {"url": "http://192.168.1.13:8053/"}}
    own["router"] = {"name": "Box", "url": "http://192.168.1.1/#wifi"}
    html = page.render(data.snapshot(dashboard={"tiles": own}), live=False)
    assert list(data.shortcuts(html).items()) == [
        ("Box", "http://192.168.1.1/#wifi"),
        ("dns", "http://192.168.1.13:8053/"),
        ("Zettel", "https://notes.local"),
    ]
    assert set(data.tiles(html)) == {"dns", "notes", "shop"}
    assert "dashboard.tiles" not in html


def test_a_hidden_app_that_is_down_is_in_the_summary_and_a_url_does_not_hide_a_failure():
    own = {"notes": {"hidden": True}, "dns": {"url": "http://192.168.1.13:8053/"}}
    reported = data.facts()
    reported["pi-2"]["apps"]["notes"]["services"]["web"]["state"] = "down"
    shown = sections(data.snapshot(reported=reported, dashboard={"tiles": own}))
    assert "notes is down" in shown["summary"] and "notes" not in shown["shortcuts"]
    html = page.render(data.snapshot(["pi-4"], dashboard={"tiles": own}), live=False)
    assert data.shortcuts(html)["dns"] == "#app-dns"


def test_a_tile_that_matches_nothing_is_named_in_the_details():
    shown = sections(data.snapshot(dashboard={"tiles": {"ntoes": {"name": "Zettel"}}}))
    assert "dashboard.tiles.ntoes" in shown["apps"] and "Zettel" not in shown["shortcuts"]


def test_the_owners_text_stays_text():
    own = {"a": {"name": "<b>{{ 1 }}</b>", "url": 'http://a/"><b>'}}
    html = page.render(data.snapshot(dashboard={"tiles": own}), live=False)
    assert "<b>{{" not in html and '"><b>' not in data.shortcuts(html)["&lt;b&gt;{{ 1 }}&lt;/b&gt;"]
    assert "<b>{{ 1 }}</b>" in data.sections(html)["shortcuts"]


@pytest.mark.parametrize("url", ["javascript:alert(1)", "data:text/html,a", "//a", " http://a", "ftp://a"])
def test_only_an_http_url_becomes_a_link(url):
    with pytest.raises(ValueError, match="HTTP"):
        data.site(dashboard={"tiles": {"a": {"url": url}}})
    snapshot = data.snapshot()
    unchecked = site_outline.DashboardOutline({"a": site_outline.TileOutline(url=url)})
    snapshot.cluster.site = snapshot.cluster.site.model_copy(update={"dashboard": unchecked})
    assert "a" not in data.shortcuts(page.render(snapshot, live=False))


def test_each_name_of_an_app_has_an_icon():
    snapshot = data.snapshot()
    snapshot.cluster.services["notes"].urls.append("https://wiki.local/start")
    targets = data.shortcuts(page.render(snapshot, live=False))
    assert (targets["notes"], targets["wiki"]) == ("https://notes.local", "https://wiki.local/start")


@pytest.mark.parametrize("down", [[], ["pi-2"], ["pi-1", "pi-2"], list(data.ROLES)])
def test_the_first_screen_has_no_jargon(down):
    shown = sections(data.snapshot(down))
    assert not re.search("voter|primary|drill|n/a|quorum|manager", shown["summary"] + shown["shortcuts"])


def test_an_app_with_a_name_also_shows_its_ports():
    shown = data.tiles(page.render(data.twelve_apps(), live=False))["pihole"]
    assert "pihole.local" in shown and "192.168.1.10:53, 192.168.1.10:53/udp, 127.0.0.1:4711" in shown


def survivors(snapshot):
    return [name for name, tile in tiles(snapshot).items() if tile.survives]


def test_an_app_survives_only_with_a_standby_that_would_take_over():
    snapshot = data.twelve_apps()
    assert survivors(snapshot) == ["vaultwarden"]
    on_standby = snapshot.cluster.facts["pi-2"].pool.apps
    on_standby["vaultwarden"] = dataclasses.replace(on_standby["vaultwarden"], problem="its failover is manual")
    assert survivors(snapshot) == []


@pytest.mark.parametrize(("down", "expected"), [([], ["dns"]), (["pi-1"], [])])
def test_a_stack_survives_if_all_its_services_can_move_and_the_quorum_would_hold(down, expected):
    reported = data.facts(down)
    for name in ("dns", "shop_worker", "shop_db"):  # but shop_db has data
        reported["pi-3"]["deployed"][name]["movable"] = True
    assert survivors(data.snapshot(down, reported)) == expected


def test_a_phone_can_install_the_page_before_the_login_but_gets_no_apps_icon():
    client = server.create_app(data.live_page(), ["localhost"], login.Login("secret", b"key")).test_client()
    links = dict(re.findall(r'<link rel="([\w-]+)" href="(/.*?)"', client.get("/").text))
    sizes = {icon["src"]: icon["sizes"] for icon in client.get(links["manifest"]).json["icons"]}
    assert links["apple-touch-icon"] in sizes
    for path, size in sizes.items():
        with client.get(path) as response:
            assert "{}x{}".format(*struct.unpack("!II", response.data[16:24])) == size
    assert client.get("/icons/notes.local").status_code == 401
    assert client.get("/icons/notes.local", auth=("", "secret")).status_code == 200


def test_a_backup_counts_only_for_the_data_that_it_contains():
    snapshot = data.snapshot()
    snapshot.cluster.backups["pi-2"].state["last"] = {"groups": [{"name": "a", "volumes": [folder_of("notes")]}]}
    for node in ("pi-1", "pi-3"):
        snapshot.cluster.backups[node].state["last"] = {"groups": [{"name": "system"}]}
    assert ["ago" in tiles(snapshot)[name].details["Backup"] for name in ("notes", "shop")] == [True, False]


def test_the_tiles_follow_a_dead_board_and_outlast_the_quorum():
    states = {name: tile.state.value for name, tile in tiles(data.snapshot(["pi-2"])).items()}
    assert states == {"dns": "Running", "notes": "Down", "shop": "Down"}


def test_without_a_quorum_the_last_known_apps_are_down_and_a_running_one_opens():
    snapshot = data.snapshot(["pi-1", "pi-3"])
    states = {name: tile.state.value for name, tile in tiles(snapshot).items()}
    assert states == {"dns": "Down", "notes": "Running", "shop": "Down"}
    assert data.shortcuts(page.render(snapshot, live=False)) == {"notes": "https://notes.local", "shop": "#app-shop"}


def test_without_a_quorum_an_app_of_which_only_an_idle_copy_is_left_is_down():
    snapshot = data.snapshot(["pi-1", "pi-3"])
    snapshot.cluster.facts["pi-2"].apps["notes"].services["web"] = ServiceState("down")
    assert tiles(snapshot)["notes"].state.value == "Down"


def with_worker(web, worker, silent=""):
    """Return a snapshot in which the app notes has two services in these states."""
    reported = data.facts()
    reported["pi-3"]["deployed"]["notes"] |= {"app_services": ["web", "worker"], "is_probed": True, "silent": silent}
    reported["pi-2"]["apps"]["notes"]["services"] = {"web": {"state": web}, "worker": {"state": worker}}
    return data.snapshot(reported=reported)


@pytest.mark.parametrize(
    ("worker", "state"), [("stopped", "Degraded"), ("restarting", "Degraded"), ("starting", "Starting")]
)
def test_an_app_that_answers_without_a_background_service_still_opens(worker, state):
    snapshot = with_worker("running", worker)
    assert tiles(snapshot)["notes"].state.value == state
    assert data.shortcuts(page.render(snapshot, live=False))["notes"] == "https://notes.local"
    assert ("notes is degraded" in sections(snapshot)["summary"]) == (state == "Degraded")


@pytest.mark.parametrize(
    ("web", "worker", "summary"),
    [("stopped", "stopped", "stopped"), ("stopped", "running", "stopped"), ("restarting", "running", "down")],
)
def test_the_summary_names_an_app_whose_page_is_stopped_or_failing(web, worker, summary):
    assert sections(with_worker(web, worker, "status 503"))["summary"] == f"home notes is {summary}."


def test_the_masters_records_have_the_version_of_a_dead_nodes_app_and_the_time_of_a_restarted_stack():
    reported = data.facts(["pi-2"])
    record = {"release": "notes 3.1", "deployed": data.NOW - 3 * data.DAY}
    reported["pi-1"]["recorded"] = {"notes": record, "shop": {"deployed": data.NOW - 5 * data.DAY}}
    for service in reported["pi-3"]["deployed"].values():
        service["updated"] = data.NOW
    found = tiles(data.snapshot(["pi-2"], reported))
    assert found["notes"].details["Version"] == "notes 3.1"
    assert [found[name].details["Deployed"] for name in ("notes", "shop", "dns")] == ["3 d ago", "5 d ago", "0 min ago"]


def test_a_failed_task_of_an_app_is_a_finding_of_the_apps_node():
    reported = data.facts()
    reported["pi-3"]["deployed"]["notes"] |= {"running": 0, "nodes": [], "error": "task: non-zero exit (255)"}
    findings = evaluate(data.snapshot(reported=reported).cluster)
    assert [finding.node for finding in findings if finding.severity == "error"] == ["pi-2"]


@pytest.mark.parametrize(
    ("app", "state"),
    [
        ({}, "Not answering"),
        ({"is_busy": True}, "Busy"),
        ({"services": {"web": {"state": "stopped"}}}, "Stopped"),
        ({"services": {"web": {"state": "starting"}}}, "Starting"),
    ],
)
def test_an_app_whose_url_fails_is_down_unless_its_node_explains_that(app, state):
    reported = data.facts()
    reported["pi-3"]["deployed"]["notes"]["silent"] = "https://notes.local: status 503"
    reported["pi-2"]["apps"]["notes"] |= app
    snapshot = data.snapshot(reported=reported)
    errors = [finding.node for finding in evaluate(snapshot.cluster) if finding.severity == "error"]
    assert (tiles(snapshot)["notes"].state.value, errors) == (state, [] if app else ["pi-2"])


def test_the_events_of_a_night_are_in_order_and_each_is_listed_once():
    reported = data.facts()
    reported["pi-2"]["usage"]["uptime"] = 3000
    reported["pi-2"]["log"] = [{"time": data.NOW - ago, "text": events.BOOTED} for ago in (3500, 3001)]
    reported["pi-3"]["log"] = [{"time": data.NOW - 3400, "text": "notes failed over"}]
    reported["pi-4"]["log"] = [{"time": data.NOW - 4000, "text": events.BOOTED}]
    alert = PastAlert("NodeDown", data.NOW - 3300, 300, {"node": "pi-2"})
    snapshot = dataclasses.replace(data.snapshot(reported=reported), history=History(alerts=[alert]))
    found = [(data.NOW - entry.event.time, entry.nodes) for entry in timeline.entries(snapshot)]
    night = [(3000, ["pi-2"]), (3300, ["pi-2"]), (3400, ["pi-3"]), (3500, ["pi-2"]), (4000, ["pi-4"])]
    assert found[:7] == [(0, list(data.ROLES)), *night, (data.DAY, list(data.ROLES))]


def test_a_nodes_record_survives_a_torn_line_and_stays_small(tmp_path, monkeypatch):
    monkeypatch.setattr(events, "PATH", str(tmp_path / "events"))
    (tmp_path / "events").write_text('{"time": 1, "te')
    events.record("first")
    assert [event.text for event in events.read(events.PATH)] == ["first"]
    for number in range(5 * events.KEPT):
        events.record(str(number))
    assert events.read(events.PATH)[-1].text == str(number) and len(events.read(events.PATH)) == events.KEPT
    assert len((tmp_path / "events").read_text().splitlines()) <= 2 * events.KEPT + 1


def test_a_column_without_a_value_is_left_out_and_a_plot_has_a_scale():
    reported = data.facts()
    for node in reported.values():
        node["usage"]["celsius"] = None
    shown = sections(data.snapshot(reported=reported))["nodes"]
    assert "Temperature" not in shown and "100 % 0 24 h ago now" in shown


def test_a_missing_sensor_is_not_shown_as_zero():
    rows = sections(data.snapshot(monitoring=False))["nodes"].split("pi-")[1:]
    assert re.search(r"48 °C 0\.30 .* 88 % .* 80 %", rows[0])
    assert [("n/a" in row, "°C" in row) for row in rows] == [(False, True)] * 3 + [(True, False)]


def test_a_board_reports_only_what_it_can_measure(tmp_path):
    board = Board(str(tmp_path))
    assert dataclasses.replace(usage.read(board), cores=None) == usage.Usage()
    files = {
        usage.TEMPERATURES.replace("*", "0"): "48312\n",
        "/proc/loadavg": "0.52 0.40 0.31 1/213 4711\n",
        "/proc/meminfo": "MemTotal:        1000 kB\nMemFree:  10 kB\nMemAvailable:     250 kB\n",
        "/proc/uptime": "352.50 1200.00\n",
        "/proc/1/stat": "1 (systemd) S" + " 0" * 18 + " 200 0",
    }
    for path, text in files.items():
        (tmp_path / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path[1:]).write_text(text)
    assert dataclasses.replace(usage.read(board), cores=None) == usage.Usage(48.312, 0.52, None, 1024000, 256000, 350.5)


def test_a_day_is_green_after_any_successful_backup():
    backup = data.backup()
    backup.state["history"] += [{"ended": data.NOW, "ok": False}, {"ended": schema.MAX_TIMESTAMP, "ok": True}]
    days = page.backup_days(backup, data.NOW)
    assert [day.result for day in days] == ["none"] * 10 + ["ok"] * 14 + ["failed"] + ["ok"] * 5
    assert [day for day in days if day.proven] == [days[-3]]


def test_text_from_nodes_is_escaped_and_the_masters_site_file_is_not_shown():
    attack = '"><img src=x onerror=alert(1)>\u202e\udcff'
    reported = data.facts()
    reported["pi-1"]["site"] = "password: hunter2"
    reported["pi-3"]["deployed"] = {
        f"{attack}_{attack}": {"running": 0, "desired": 1, "stack": attack, "error": attack}
    }
    reported["pi-4"]["swarm"]["state"] = attack
    snapshot = dataclasses.replace(data.snapshot(reported=reported), history_error=NodeError(attack))
    html = page.render(snapshot, live=True).encode().decode()
    assert [text for text in ("<img", "\u202e", "hunter2") if text in html] == []
    assert all("<img src=x" in data.sections(html)[name] for name in ("findings", "nodes", "apps"))


def test_a_plot_has_a_gap_where_a_node_was_off():
    plot = gauges.plot([1, 2, None, None, 3, 4, 5, None], 10)
    assert (len(plot.lines), len(plot.areas), plot.minimum, plot.maximum) == (2, 2, 1, 5)
    assert gauges.plot([None] * 10, 10) is None


def test_absurd_numbers_from_a_node_do_not_break_the_page():
    reported, huge = data.facts(), float(schema.MAX_NUMBER)
    reported["pi-4"]["usage"] = {"celsius": -huge, "load": huge, "cores": 0, "memory_total": 0, "memory_available": -1}
    history = History(-1, {"Load": {"pi-4": [huge, -huge, 0.0] * 100, "pi-3": [-1.0, -1.0], "unknown": [1.0, 2.0]}})
    html = page.render(dataclasses.replace(data.snapshot(reported=reported), history=history), live=False)
    assert html.count(PLOT) == 2
    assert gauges.plot([9.0] + [1.0] * gauges.POINTS, 10).maximum == 1


@pytest.mark.parametrize(("recorded", "points", "seconds"), [(10, 0, 0), (600, 20, 600), (86430, 96, 86400)])
def test_the_history_covers_what_prometheus_has_recorded(monkeypatch, recorded, points, seconds):
    def prometheus(_address, _method, path, _timeout):
        query = dict(parse_qsl(urlsplit(path).query))
        if "ALERTS" in query["query"]:
            result = []
        elif "time" in query:
            result = [{"value": [0, str(int(query["time"]) - recorded)]}]
        else:
            start, end, step = (int(query[key]) for key in ("start", "end", "step"))
            result = [{"metric": {"node": "pi-1"}, "values": [[start, "1.5"], [start + step, "NaN"], [end, "2"]]}]
        return local_api.Response(200, "", {"data": {"result": result}})

    monkeypatch.setattr(local_api, "request", prometheus)
    history = read_metric_history({"Load": "node_load1"}, 86400, 96)
    assert history == History(seconds, {"Load": {"pi-1": [1.5, *[None] * (points - 2), 2.0]}} if points else {})


@pytest.fixture
def site_file(tmp_path):
    """A function that writes the site file, with more sections, and returns its path."""

    def write(**sections):
        nodes = {name: {"address": data.ADDRESSES[name], "roles": roles} for name, roles in data.ROLES.items()}
        (tmp_path / "site.sls").write_text(
            yaml.safe_dump({"rpiomega": {"cluster": "home", "nodes": nodes, **sections}})
        )
        return tmp_path / "site.sls"

    return write


@pytest.fixture
def nodes(monkeypatch, tmp_path):
    """The fake that answers for all nodes; `node.remote` is a node's name."""
    monkeypatch.setenv("RPIOMEGA_LOGS", str(tmp_path))
    monkeypatch.setattr(Session, "node", lambda _session, name, _row=None: Node(name))
    facts = {name: schema.decode(NodeFacts, entry, name) for name, entry in data.facts().items()}
    answers = {read_facts: lambda node, _: facts[node.remote]}
    return FakeNode(answers).install(monkeypatch)


def export(site_file):
    file = site_file.with_name("page.html")
    done = CliRunner().invoke(cli.main, ["dashboard", "--site", str(site_file), "--export", str(file)])
    assert done.exit_code == 0, done.output
    return file.read_text()


def test_the_history_is_one_job_that_runs_while_the_nodes_are_queried(nodes, site_file):
    both_running, status = threading.Barrier(2, timeout=30), nodes.answers[read_facts]

    def answer(node, step):
        if node.remote == "pi-2":
            both_running.wait()
        return data.history() if "queries" in step else status(node, step)

    nodes.answers |= {read_facts: answer, read_metric_history: answer}
    html = export(site_file(monitoring={"node": "pi-2"}))
    assert (html.count(PLOT), nodes.dry_runs, "<script" in html) == (15, [True] * 5, False)


@pytest.mark.parametrize("more", [{}, {"monitoring": {}}], ids=["no monitoring", "no Prometheus"])
def test_without_history_only_the_plots_are_missing(nodes, site_file, more):
    nodes.answers[read_metric_history] = NodeError("connection refused")
    html = export(site_file(**more))
    shown = data.sections(html)
    assert PLOT not in html and "48 °C" in shown["nodes"] and "shop" in shown["apps"]
    assert ("connection refused" in shown["nodes"]) == bool(more)


def test_a_prometheus_that_does_not_respond_is_an_error_of_the_step(monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setattr("omega.health.monitoring.prometheus.ADDRESS", f"http://127.0.0.1:{closed.getsockname()[1]}")
        with pytest.raises(Failure):
            read_metric_history(*gauges.HISTORY_QUERY)


def test_requests_share_a_recent_page_and_a_later_one_reads_the_site_file_again(
    nodes, site_file, tmp_path, monkeypatch
):
    with Session(site_file(), log_dir=tmp_path) as session:
        monkeypatch.setattr(server, "MAX_AGE", 3600)
        client = server.create_app(server.LivePage(lambda: workstation.take_again(session))).test_client()
        assert client.get("/").text == client.get("/").text and len(nodes.sent) == len(data.ROLES)

        monkeypatch.setattr(server, "MAX_AGE", 0)
        client = server.create_app(server.LivePage(lambda: workstation.take_again(session))).test_client()
        assert client.get("/").status_code == 200
        site_file(misspelled=1)
        response = client.get("/")
    assert (response.status_code, response.mimetype, "misspelled" in response.text) == (503, "text/plain", True)


@pytest.mark.parametrize(
    ("method", "host", "status"),
    [
        ("GET", "127.0.0.1:8314", 200),
        ("GET", "localhost:9000", 200),
        ("GET", "attacker.example:8314", 400),
        ("GET", "127.0.0.1.attacker.example", 400),
        ("GET", "attacker.localhost", 400),
        ("POST", "localhost", 405),
    ],
)
def test_only_a_get_with_a_loopback_host_gets_the_page(method, host, status):
    response = server.create_app(data.live_page()).test_client().open("/", method=method, headers={"Host": host})
    assert (response.status_code, response.text == "the page") == (status, status == 200)
    policy = response.headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy


def test_the_server_listens_only_on_its_loopback_address_and_reports_a_port_in_use():
    app = server.create_app(data.live_page())
    url = server.start(app, 0)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
        assert response.read() == b"the page"
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", urlsplit(url).port), 30)
    with pytest.raises(BadInput) as error:
        server.start(app, urlsplit(url).port)
    assert "--port" in error.value.hint


def test_guesses_of_the_password_are_limited_and_sessions_continue():
    now = 0
    app = server.create_app(data.live_page(), ["home.local"], login.Login("secret", b"key", lambda: now))
    home = {"base_url": "https://home.local"}
    phone = app.test_client()
    phone.post(**home, data={"password": "secret"})
    intruder = app.test_client()
    for _ in range(login.MAX_GUESSES // 2):
        assert intruder.get(**home).status_code == 401  # not a guess
        assert intruder.get(**home, auth=("", "wrong")).status_code == 401
        assert intruder.post(**home, data={"password": "wrong"}).status_code == 401

    now = login.GUESS_WINDOW - 1
    for response in (intruder.get(**home, auth=("", "secret")), intruder.post(**home, data={"password": "secret"})):
        assert (response.status_code, response.headers["Retry-After"]) == (429, "1")
    intruder.set_cookie(server.COOKIE, login.Login("secret", b"").token, domain="home.local")
    assert intruder.get(**home).status_code == 401
    assert phone.get(**home).text == "the page"

    now = login.GUESS_WINDOW
    assert intruder.get(**home, auth=("", "secret")).text == "the page"


def test_the_households_page_needs_the_password_once():
    def client(password):
        return server.create_app(data.live_page(), ["home.local"], login.Login(password, b"key")).test_client()

    home, phone = {"base_url": "https://home.local"}, client("secret")
    refused = [phone.get(**home), phone.get(**home, auth=("", "")), phone.post(**home, data={"password": "säcret"})]
    assert [(response.status_code, "the page" in response.text) for response in refused] == [(401, False)] * 3
    assert phone.get(**home, auth=("anyone", "secret")).text == "the page"
    cookie = phone.post(**home, data={"password": "secret"}).headers["Set-Cookie"]
    assert phone.get(**home).text == "the page" and "secret" not in cookie
    later = client("changed")
    later.set_cookie(server.COOKIE, phone.get_cookie(server.COOKIE, "home.local").value, domain="home.local")
    assert later.get(**home).status_code == 401
    notice = phone.get("/unavailable", base_url="https://shop.local").text
    assert "shop.local" in notice and 'http-equiv="refresh"' in notice and "the page" not in notice


@pytest.fixture
def household(tmp_path, monkeypatch):
    """`household(answers)` returns the snapshot of a manager whose nodes send these bytes; the others are off."""
    site = data.site()
    backup = {"disk": True, "bucket": True, "max_age": True, "drill": {"every"}}
    ingress = {"address", "domain", "dashboard"}
    outline = site.model_dump(include={"cluster": True, "backup": backup, "ingress": ingress, "swarm": {"enabled"}})
    keys = [field.name for field in dataclasses.fields(site_outline.NodeOutline)]
    outline["entries"] = [{key: getattr(node, key) for key in keys} for node in site.nodes.values()]
    outline["backup"]["enabled"] = site.backup.enabled
    outline["backup_node"] = site.backup_node
    outline.update(formula={"remote": False}, monitoring={"receivers": False}, monitoring_node="", monitoring_deputy="")
    (tmp_path / "site.json").write_text(json.dumps(outline))

    def take(answers):
        def connect(address, _timeout):
            (name,) = [name for name in data.ROLES if data.ADDRESSES[name] == address[0]]
            if name not in answers:
                raise TimeoutError
            ours, theirs = socket.socketpair()
            with theirs:
                theirs.sendall(answers[name])
            return ours

        monkeypatch.setattr(socket, "create_connection", connect)
        snapshot = facts.take(site_outline.read_outline(tmp_path / "site.json"))
        snapshot.cluster.now = data.NOW
        return snapshot

    return take


def answers(down=()):
    backup = {"backup": dataclasses.asdict(data.backup())}
    return {name: json.dumps({"facts": entry | backup}).encode() for name, entry in data.facts(down).items()}


@pytest.mark.parametrize("down", [[], ["pi-1"], ["pi-2"], ["pi-1", "pi-3"]])
def test_a_manager_shows_what_the_workstation_shows(household, down):
    there, here = household(answers(down)), data.snapshot(down, monitoring=False)
    assert {**sections(there), "findings": ""} == {**sections(here), "findings": ""}
    found, expected = ([(item.node, item.check, item.cause) for item in evaluate(s.cluster)] for s in (there, here))
    assert found == expected


@pytest.mark.parametrize("answer", [b"", b'{"facts": {"swa'])
def test_a_node_that_shuts_down_while_it_is_asked_is_offline(household, answer):
    shown = sections(household(answers() | {"pi-4": answer}))
    assert "pi-4 is offline" in shown["summary"] and "JSON" not in shown["findings"]


@pytest.mark.parametrize("answer", [b"{}", b"[]", b'{"facts": {"blank": 1}}', b"\xff"])
def test_an_invalid_answer_is_a_finding_about_its_node(household, answer):
    snapshot = household(answers() | {"pi-4": answer})
    assert snapshot.cluster.unreachable["pi-4"].kind == "invalid_answer" and "notes" in sections(snapshot)["apps"]


def test_a_nodes_answer_lacks_the_masters_site_file(monkeypatch):
    monkeypatch.setattr(facts, "read_facts", lambda *_: NodeFacts(site="password: hunter2", b2="5.0"))
    assert facts.answer(data.site(backup={}), "pi-1").facts == NodeFacts(b2="5.0")


def test_an_answer_that_is_nested_too_deeply_costs_only_its_node(household):
    snapshot = household(answers() | {"pi-4": b"[" * 50000})
    assert list(snapshot.cluster.unreachable) == ["pi-4"] and "notes" in sections(snapshot)["apps"]
