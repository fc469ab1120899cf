"""`rpiomega config` shows only the values that are known to be harmless."""

import json

import pytest

from rpiomega.apps.project import redaction

SECRET = "tulip"


@pytest.mark.parametrize(
    "service",
    [
        {"command": ["mysqld", f"-p{SECRET}"]},
        {"entrypoint": f"run {SECRET}"},
        {"healthcheck": {"test": ["CMD", "redis-cli", "-a", SECRET], "retries": 3}},
        {"post_start": [{"command": [SECRET], "environment": {"TZ": SECRET}}]},
        {"environment": dict.fromkeys(("DB_HOST", "DB_USER", "APP_MODE", "TZ", "PUID", "LANG"), SECRET)},
        {"environment": {"URL": f"https://{SECRET}.example.org"}},
        {"environment": [f"A={SECRET}"]},
        {"labels": {"homepage.widget.word": SECRET}, "deploy": {"labels": {"a": SECRET}}},
        {"logging": {"driver": "splunk", "options": {"splunk-url": SECRET}}},
        {"x-ingress": [{"name": "shop", "users": [SECRET]}], "x-own": {SECRET: 1}},
        {"environment": {f"PASSWORD:{SECRET}": "="}, "labels": {f"key {SECRET}": ""}},
        {"a_key_of_a_later_compose": SECRET},
    ],
)
def test_a_value_of_a_service_is_hidden_wherever_it_is(service):
    assert SECRET not in json.dumps(redaction.redacted({"services": {"web": service}}))


def test_other_sections_and_numbers_are_hidden():
    compose = {
        "services": {"web": {"environment": {"DOOR": "4711", "OTHER": 4711}}},
        "volumes": {"nas": {"driver_opts": {"o": f"user=me%{SECRET}", "device": f"//me:{SECRET}@nas/a"}}},
        "configs": {"a": {"content": SECRET}},
        "x-own": SECRET,
    }
    text = json.dumps(redaction.redacted(compose))
    assert SECRET not in text and "4711" not in text


def test_what_tells_how_an_app_runs_is_shown():
    service = {
        "image": "nginx:1.27",
        "ports": [{"target": 80, "published": "8080"}],
        "volumes": [{"type": "volume", "source": "db", "target": "/db"}],
        "environment": {"TZ": "Europe/Oslo", "PUID": "1000", "DEBUG": "false"},
        "networks": {"default": None},
        "deploy": {"replicas": 2, "resources": {"limits": {"memory": "1g"}}},
    }
    volume = {"name": "shop_db", "driver_opts": {"type": "none", "o": "bind", "device": "/srv/shop/db"}}
    compose = {"name": "shop", "services": {"web": service}, "volumes": {"db": volume}}
    assert redaction.redacted(compose) == compose
