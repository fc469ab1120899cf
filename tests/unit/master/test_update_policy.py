"""Whether an app is updated unattended, when, and to which images."""

import dataclasses

import pytest
from simulated_apps import record_of, version_of

from omega.apps.images import tag_history
from omega.apps.images.tag_history import TagObservation
from omega.master.unattended import policy
from omega.master.unattended.policy import Candidate
from omega.plans.approval import restored_record
from omega.system.errors import BadInput
from rpiomega.apps.deploy.spec import wants_auto_update
from rpiomega.apps.project import compose


@pytest.mark.parametrize(
    ("window", "inside", "outside"),
    [
        ("05:30-06:30", ["05:30", "06:29"], ["05:29", "06:30", "12:00"]),
        ("23:00-01:00", ["23:00", "00:00", "00:59"], ["22:59", "01:00", "12:00"]),
        ("04:00-04:00", ["03:59", "04:00", "12:00"], []),
    ],
)
def test_the_window(window, inside, outside):
    assert [time for time in inside + outside if policy.is_in_window(window, time)] == inside


@pytest.mark.parametrize(
    ("ages", "failed", "chosen"),
    [
        pytest.param({"b": 2.9}, [], None, id="too young"),
        pytest.param({"b": 3}, [], "b", id="old enough"),
        pytest.param({"b": 4, "c": 2}, [], None, id="replaced by a fix"),
        pytest.param({"b": 10, "c": 4, "d": 2}, [], "c", id="the tag keeps moving"),
        pytest.param({"b": 30, "c": 20}, ["c"], None, id="failed"),
        pytest.param({"b": 30, "c": 3}, ["b"], "c", id="newer than the failed one"),
        pytest.param({"b": 30, "c": 4, "d": 1}, ["b"], None, id="a failure is no reason to hurry"),
        pytest.param({"b": 30, "bx": 5}, ["b"], None, id="only another service has moved since the failure"),
        pytest.param({"bx": 30, "cx": 5}, ["bx"], "cx", id="one of the failed images is newer"),
    ],
)
def test_the_choice_of_the_images(ages, failed, chosen):
    """Each letter is an image."""
    candidate = policy.choose([Candidate({}, images, age) for images, age in ages.items()], failed, 3).candidate
    assert (candidate and candidate.new_images) == chosen


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        pytest.param([("bx", 1), ("bx", 2), ("by", 3)], {"bx": 1, "by": 3}, id="the first time counts"),
        pytest.param([("bx", 1), ("cx", 2), ("bx", 3)], {"bx": 1}, id="withdrawn"),
        pytest.param([("bx", 1), ("ax", 2), ("bx", 3)], {"bx": 3}, id="published again"),
        pytest.param([("bx", 1), ("by", 2), ("ay", 3)], {"ay": 3}, id="one of two is withdrawn"),
        pytest.param([("bx", 0), ("bx", 5), ("bx", 0)], {"bx": 5}, id="the clock is not set"),
        pytest.param([("bx", 99), ("bx", 5)], {"bx": 5}, id="the clock was ahead"),
    ],
)
def test_the_history_of_two_tags(checks, expected):
    known = [TagObservation({"web": "a", "db": "x"})]
    for (web, db), now in checks:
        known = tag_history.with_current(known, {"web": web, "db": db}, now)
    assert {"".join(observation.digests.values()): observation.first_seen for observation in known[1:]} == expected


def test_the_latest_choice_of_the_owner_counts():
    record = None
    for option, key, expected in [
        ("", "", False),
        ("auto", "", True),
        ("", "", True),
        ("", "off", False),
        ("", "auto", True),
        ("off", "auto", False),
        ("", "auto", False),
        ("auto", "auto", True),
        ("", "", False),
    ]:
        assert wants_auto_update(option, key, record) == expected
        record = record_of(version_of(), auto_update=expected, update_key=key)


@pytest.mark.parametrize("is_on", [True, False])
def test_a_rollback_or_restore_keeps_the_current_choice(is_on):
    current = record_of(version_of(), auto_update=is_on)
    assert restored_record(dataclasses.replace(current, auto_update=not is_on), current).auto_update == is_on


def load(folder, top, service=""):
    (folder / "compose.yaml").write_text(f"{top}\nservices:\n  web:\n    image: shop\n    {service}\n")
    return compose.load([folder / "compose.yaml"], "shop")


def test_the_key_is_read_beside_similar_ones_of_the_project(tmp_path):
    assert load(tmp_path, "x-update: auto\nx-updater: {restart: always}").update == "auto"


@pytest.mark.parametrize(("top", "service"), [("x-update: atuo", ""), ("x-updates: auto", ""), ("", "x-update: auto")])
def test_a_misspelled_or_misplaced_key_is_an_error(tmp_path, top, service):
    with pytest.raises(BadInput, match="x-update"):
        load(tmp_path, top, service)
