"""Supported Consul upgrade paths: HashiCorp's rules, and version detection from image names."""

import pytest

from omega.cluster.consul import versions


def release(text):
    return tuple(map(int, text.split(".")))


@pytest.mark.parametrize(
    ("running", "desired"),
    [
        ("1.22.7", "1.22.7"),
        ("1.22.7", "1.22.5"),  # back to another patch of the same line
        ("1.12.0", "1.14.11"),  # HashiCorp's own example: 1.12, 1.14, 1.15
        ("1.14.11", "1.15.0"),
        ("1.8.7", "1.10.12"),
        ("1.9.17", "1.10.12"),
        ("1.10.12", "1.12.9"),
        ("1.20.6", "1.22.7"),
        ("1.21.5", "1.22.7"),
        ("1.21.7", "2.0.3"),
        ("1.22.7", "2.0.0"),
        ("2.0.0", "2.2.1"),
        ("1.22", "1.22.7"),
    ],
)
def test_supported_upgrades_are_allowed(running, desired):
    assert versions.upgrade_problem(release(running), release(desired)) == ""


@pytest.mark.parametrize(
    ("running", "desired", "next_step"),
    [
        ("1.12.0", "1.15.0", "1.14"),
        ("1.8.7", "1.11.0", "1.10"),
        ("1.8.7", "1.22.7", "1.10"),
        ("1.9.17", "1.11.0", "1.10"),
        ("1.10.0", "1.13.9", "1.12"),
        ("1.18.2", "2.0.0", "1.20"),
        ("1.20.6", "2.0.0", "1.21"),
        ("1.22.7", "2.1.0", "2.0"),
        ("2.0.0", "2.3.0", "2.2"),
    ],
)
def test_too_large_a_jump_is_refused_with_the_intermediate_version(running, desired, next_step):
    assert versions.upgrade_limit(release(running)[:2], release(desired)[:2]) == release(next_step)
    assert f" {next_step} " in versions.upgrade_problem(release(running), release(desired))
    assert versions.upgrade_problem(release(running), release(next_step)) == ""


@pytest.mark.parametrize(("running", "desired"), [("1.22.7", "1.21.5"), ("2.0.0", "1.22.7"), ("1.10.0", "1.8.7")])
def test_an_older_release_series_is_refused(running, desired):
    assert versions.upgrade_problem(release(running), release(desired))


@pytest.mark.parametrize(("running", "desired"), [("1.6.10", "1.8.19"), ("2.0.0", "3.0.0")])
def test_an_undocumented_upgrade_path_is_refused(running, desired):
    assert versions.INSTRUCTIONS in versions.upgrade_problem(release(running), release(desired))


@pytest.mark.parametrize(
    ("image", "found"),
    [
        ("hashicorp/consul:1.22.7", (1, 22, 7)),
        ("hashicorp/consul:1.22", (1, 22)),
        ("10.0.0.1:5000/consul:v1.22.0", (1, 22, 0)),
        ("hashicorp/consul:1.22.7@sha256:1.2", (1, 22, 7)),
        ("hashicorp/consul-enterprise:1.22.7-ent", (1, 22, 7)),
        ("10.1:5000/consul", None),
        ("hashicorp/consul", None),
        ("hashicorp/consul:latest", None),
        ("hashicorp/consul:1", None),
        ("hashicorp/consul@sha256:0123", None),
        ("home/consul:2026.11.28", None),
    ],
)
def test_the_version_is_parsed_from_the_tag_if_present(image, found):
    assert versions.from_tag(image) == found
