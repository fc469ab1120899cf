"""Password detection in state returns."""

import pytest

from omega.system.mask import HIDDEN, masked

PASSWORD = "hunter2-not-shown"


@pytest.mark.parametrize(
    "value",
    [
        {"proxies": {"https-proxy": f"http://me:{PASSWORD}@proxy:3128"}},
        {"log-opts": {"splunk-token": PASSWORD, "loki-url": f"https://1:{PASSWORD}@loki/push"}},
        {"registry-mirrors": [f"https://me:{PASSWORD}@mirror.lan"]},
        [f"--dsn=postgres://me:{PASSWORD}@db/x"],
        [f"--dsn=postgres://me:{PASSWORD}@x@db/x"],
        [f"--api-key={PASSWORD}"],
        f"username=me,password={PASSWORD}",
    ],
)
def test_a_password_is_masked(value):
    shown = str(masked(value))
    assert PASSWORD not in shown
    assert HIDDEN in shown


@pytest.mark.parametrize(
    "value",
    [
        ["--user", "1000"],
        ["--verbose", "yes"],
        "https://mirror.lan:5000/a@b",
        "nginx:1@sha256:00",
        {"log-opts": {"max-size": "10m"}, "dns": ["1.1.1.1"], "debug": True, "mtu": 1400, "x": None},
    ],
)
def test_other_text_is_not_masked(value):
    assert masked(value) == value
