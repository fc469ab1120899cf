"""The dashboard in headless Chromium, with invented facts. These tests need no lab."""

import re

import browser
import dashboard_data as data

from rpiomega.errors import NodeError
from rpiomega.health.dashboard import page, server

# Chromium runs the page's timers without waiting for them, and stops its clock during a request.
TWO_REFRESHES = f"--virtual-time-budget={2500 * page.REFRESH_INTERVAL}"


def test_the_export_fits_a_phone_and_requests_nothing(tmp_path):
    reported = data.facts(["pi-2"])
    reported["pi-3"]["deployed"]["s" * 63] = {"running": 0, "desired": 1, "error": "e" * 300, "hosts": ["h" * 63]}
    html = page.render(data.snapshot(["pi-2"], reported), live=False)
    # Without the policy, which would block a request before it is counted.
    html, removed = re.subn('<meta http-equiv="Content-Security-Policy"[^>]*>', "", html)
    (tmp_path / "export.html").write_text(html)
    layout = browser.measure(tmp_path / "export.html", tmp_path, 360)
    assert (removed, layout["overflow"], layout["requests"]) == (1, 0, [])


def test_the_page_refreshes_itself_and_keeps_its_last_data_under_a_banner_after_an_error(tmp_path):
    pages = [page.render(data.snapshot(down), live=True) for down in ([], ["pi-2"])]

    def current_page():
        if not pages:
            raise NodeError("the <cause>")
        return pages.pop(0)

    dom = browser.load(server.start(server.create_app(current_page), 0), tmp_path, TWO_REFRESHES)
    assert "rpiomega replace pi-2" in data.sections(dom)["findings"]
    assert re.search(r'<body [^>]*class="stale">\s*<div id="stale"[^>]*>[^<]*the &lt;cause&gt;', dom)


def test_the_page_warns_when_its_server_is_gone(tmp_path):
    """A file has no server, so each refresh fails."""
    (tmp_path / "live.html").write_text(page.render(data.snapshot(), live=True))
    dom = browser.load((tmp_path / "live.html").as_uri(), tmp_path, TWO_REFRESHES)
    assert re.search(r'<body [^>]*class="stale">\s*<div id="stale"[^>]*>[^<]*rpiomega dashboard', dom)
