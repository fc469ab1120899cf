"""Compose files and proxies' files as people mistype or save them, and an import into a site without an ingress."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.migrate import survey
from omega.system import small_files
from rpiomega.apps.project import compose, inputs, literal_values
from rpiomega.apps.project.compose import Project
from rpiomega.apps.proxy import recognition
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.errors import BadInput
from rpiomega.migrate import findings
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.proxy import ProxyImport

SERVICE = "services:\n  web:\n    image: web\n"


@pytest.mark.parametrize(
    ("variables", "value", "cause"),
    [
        ('A="tulip', "x", "unterminated quoted value"),
        ("A='tulip", "x", "unterminated quoted value"),
        ("A=${tulip", "x", "Invalid template"),
        ("A=b\ntulip!", "x", "line 2: unexpected character"),
        ("A=b", "tulip${", "services.web.environment.P"),
    ],
)
def test_an_error_does_not_repeat_a_mistyped_password(tmp_path, variables, value, cause):
    (tmp_path / ".env").write_text(f"{variables}\n")
    (tmp_path / "compose.yaml").write_text(f"{SERVICE}    environment: {{P: '{value}'}}\n")
    with pytest.raises(BadInput, match=cause) as refused:
        compose.load([tmp_path / "compose.yaml"], "blog", environment={"PATH": os.environ["PATH"]})
    assert "tulip" not in str(refused.value)


def project_of(**service):
    return Project([Path("compose.yaml")], {"name": "blog", "services": {"main": service}}, {}, "", [])


@pytest.mark.parametrize(
    ("lines", "has_value"),
    [
        ("environment:\n      - PASSWORD:tulip", True),
        ("environment:\n      - PASSWORD tulip", True),
        ("restart: always\nx-jobs:\n  memos-dump:\n    command: dump -ptulip", True),
        ("environment:\n      - PASSWORD=$123tulip", True),
        ("command:\n      - $OPTIONS\n      # - -ptulip", True),
        ("environment:\n      - PASSWORD=$Tulip_1\n      - OTHER\n      # ----- A well-known name -----", False),
    ],
)
def test_a_mistyped_or_disabled_value_stays_out_of_git(lines, has_value):
    assert literal_values.are_in(f"{SERVICE}    {lines}\n".encode()) == has_value


def test_a_compose_file_in_latin_1_is_refused_for_its_encoding(tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text(f"{SERVICE}    # Küche\n", encoding="latin-1")
    with pytest.raises(BadInput, match="line 4 is not text in UTF-8"):
        inputs.referenced_files([file], tmp_path)


def test_a_caddyfile_may_have_a_byte_order_mark(tmp_path):
    file = tmp_path / "Caddyfile"
    file.write_text("blog.example.org {\r\n  reverse_proxy blog:80\r\n}\r\n", encoding="utf-8-sig")
    caddy = ProjectService(project_of(image="caddy"), "main", {"/etc/caddy/Caddyfile": str(file)}, small_files.read)
    (proxy,) = recognition.find([caddy])
    assert [(route.names, route.problem) for route in proxy.routes] == [(["blog"], "")]


def test_an_ingress_that_the_site_gets_later_does_not_serve_imported_labels():
    project = project_of(image="blog", labels={"traefik.http.routers.blog.rule": "Host(`blog.local`)"})
    blog = Candidate(survey.Original("blog", "/srv", [], [], []), project=project)
    cluster = SimpleNamespace(session=SimpleNamespace(site=SimpleNamespace(ingress=SimpleNamespace(address=None))))
    host = OldHost("old", survey.Survey([]), is_node=False)
    assert ProxyImport(cluster, host, "", {}, is_in_place=False).settle([blog], [], ["blog"]) == ([blog], [])
    assert blog.override == {"services": {"main": {"x-ingress-labels": False}}}


@pytest.mark.parametrize("source", ["content", "environment"])
def test_a_proxys_configuration_may_be_a_config_without_a_file(source):
    text = "blog.example.org {\n  forward_auth sso:9091\n  reverse_proxy blog:80\n}\n"
    project = project_of(image="caddy", configs=[{"source": "site", "target": "/etc/caddy/Caddyfile"}])
    project.model["configs"] = {"site": {"content": text} if source == "content" else {"environment": "SITE"}}
    project.variables["SITE"] = text
    (proxy,) = recognition.find([ProjectService(project, "main")])  # as in an import: Docker reports no mount for it
    assert [(route.names, route.guard) for route in proxy.routes] == [(["blog"], "its `forward_auth`")]


def test_the_table_of_an_import_names_a_config_that_docker_does_not_report():
    project = project_of(image="blog", secrets=[{"source": "key"}, {"source": "mounted"}])
    project.model.update(networks={}, secrets={"key": {"environment": "KEY"}, "mounted": {"file": "/srv/key"}})
    blog = Candidate(survey.Original("blog", "/srv", [], [], []))
    findings.add(blog, project)
    assert [note.split()[2] for note in blog.notes if note.startswith("NOT COMPARED")] == ["/run/secrets/key"]
