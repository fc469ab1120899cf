"""What a first `deploy` says about each mount, and when it asks."""

import pytest

from omega.apps.model import naming
from omega.apps.records.record_store import AppRecord
from omega.apps.run.preflight import NodeReport
from rpiomega.apps.deploy import origins
from rpiomega.apps.project import app, compose
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

VOLUME = f"{naming.folder_of('blog')}/volumes/db"


@pytest.fixture
def deploy(tmp_path):
    """deploy(mounts, files) returns whether the questions of `origins.review` let it go on, without a terminal."""

    def run(mounts, files, session=None, is_first=True, earlier="", permissions=(), **report):
        for name in files:
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).touch()
        converted = convert(mounts)
        record = AppRecord(0, 0, version=converted.version, node="a", permissions=dict.fromkeys(permissions, ""))
        report = NodeReport(files_to_send=list(converted.sources), **report)
        old = None if is_first else convert(earlier or mounts).version
        questions = origins.review(record, old, converted.sources, report)
        return all(question.ask(session or Session()) for question in questions)

    def convert(mounts):
        model = {section: {} for section in compose.SECTIONS}
        model.update(name="blog", volumes={"db": {"name": "blog_db"}})
        model["services"] = {"web": {"image": "wordpress", "volumes": [mount(text) for text in mounts.split()]}}
        return app.convert(compose.Project([tmp_path / "compose.yaml"], model, {}, "", []))

    def mount(text):
        source, _, mode = text.partition(":")
        entry = {"type": "volume", "source": source, "target": f"/in/{source.strip('./')}", "read_only": mode == "ro"}
        return entry if source == "db" else {**entry, "type": "bind", "source": str(tmp_path / source)}

    return run


@pytest.mark.parametrize(
    ("mounts", "files", "report"),
    [
        ("./html ./db", ["html/index.php"], {}),
        ("./html ./db", ["html/index.php", "db/.gitkeep"], {}),
        ("./html db", ["html/index.php"], {}),
        ("./data ./data/db", ["data/upload"], {}),
        ("./config db", [f"config/{number}" for number in range(60)], {}),
        ("/srv/html db", [], {"contents": {"/srv/html": True}}),
        ("./html db", [], {"adopted": {"blog_db": "blog_db.before-rpiomega"}}),
    ],
)
def test_a_mixture_needs_an_answer(deploy, capsys, mounts, files, report):
    with pytest.raises(BadInput):
        deploy(mounts, files, **report)
    assert capsys.readouterr().out.count(origins.EMPTY) == 1
    assert deploy(mounts, files, Session(yes=True), **report)
    assert deploy(mounts, files, Session(dry_run=True), **report)
    assert deploy(mounts, files, is_first=False, **report)


@pytest.mark.parametrize(
    ("mounts", "files", "report", "empty"),
    [
        ("./html db", [], {}, 2),
        ("./config db", ["config/mosquitto.conf"], {}, 1),
        ("./settings db", ["settings"], {}, 1),
        ("./html:ro db", ["html/index.php"], {}, 1),
        ("/srv/films:ro db", [], {"contents": {"/srv/films": True}}, 1),
        ("./html db", ["html/index.php"], {"contents": {VOLUME: True}}, 0),
        ("./html db", ["html/index.php"], {"contents": {VOLUME: False}}, 1),
    ],
)
def test_a_new_or_a_complete_project_is_not_asked(deploy, capsys, mounts, files, report, empty):
    assert deploy(mounts, files, **report)
    assert capsys.readouterr().out.count(origins.EMPTY) == empty


@pytest.fixture
def answers(monkeypatch):
    """A fake terminal, at which the owner types the lines of this list. Any further question fails."""
    lines = []
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda _prompt: lines.pop(0))
    return lines


@pytest.mark.parametrize(
    ("mounts", "earlier", "ability"),
    [
        ("/mnt/photos", "", "change and delete"),
        ("/mnt/photos:ro", "", "read"),
        ("/mnt/photos db", "db", "change and delete"),
        ("/mnt/photos", "/mnt/photos:ro", "change and delete"),
    ],
)
def test_an_app_gets_files_of_its_node_only_after_a_yes(deploy, answers, capsys, mounts, earlier, ability):
    options = {"is_first": not earlier, "earlier": earlier, "found": ["/mnt/photos"]}
    answers += ["", "y"]
    assert [deploy(mounts, [], **options), deploy(mounts, [], **options)] == [False, True]
    assert deploy(mounts, [], Session(yes=True), **options)
    assert capsys.readouterr().out.count(f"blog can {ability} the files that a has in /mnt/photos") == 3


@pytest.mark.parametrize(
    ("mounts", "options"),
    [
        ("/mnt/new", {}),
        ("/etc/localtime:ro", {"found": ["/etc/localtime"]}),
        ("/mnt/photos", {"found": ["/mnt/photos"], "is_first": False}),
        ("/mnt/photos:ro", {"found": ["/mnt/photos"], "is_first": False, "earlier": "/mnt/photos"}),
        ("/home/pi/notes", {"found": ["/home/pi/notes"], "permissions": ["path:/home/pi/notes"]}),
        ("/mnt/photos:ro", {"found": ["/mnt/photos"], "permissions": ["shared:/mnt/photos:ro"]}),
    ],
)
def test_no_question_about_a_path_that_is_empty_or_already_allowed(deploy, answers, mounts, options):
    assert deploy(mounts, [], **options)
