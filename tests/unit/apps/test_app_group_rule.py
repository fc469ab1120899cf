"""Which apps belong together, and where a new one goes."""

import pytest
from simulated_apps import ADDRESSES, bind, record_of, version_of

from omega.apps.model import groups
from omega.apps.run.placement import Placement, SwarmListing
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import AUTO
from omega.plans.cluster import SiteFacts
from omega.plans.deploy import beside_neighbours, check_neighbours, find_neighbours
from omega.system.errors import Refused

SITE = SiteFacts(ADDRESSES, managers=["m"], remote=["cloud"])
ADDRESS = "192.168.1.53"
MEDIA = bind("/srv/media")
NAS = {"name": "films", "driver_opts": {"type": "nfs", "device": ":/films"}}


def app(name, *mounts, networks=(), volumes=(), shares=(), replicate="", address="", **service):
    """`networks`: their names; one that ends with ? is external."""
    version = version_of(mounts=list(mounts), shares=list(shares), replicate=replicate, address=address)
    version.compose["name"] = name
    version.compose["services"]["web"].update(service)
    for network in networks:
        version.compose["networks"][network] = {"name": network.rstrip("?"), "external": network.endswith("?")}
    version.compose["volumes"].update({volume["name"]: volume for volume in volumes})
    return version


@pytest.mark.parametrize(
    ("first", "second", "are_tied"),
    [
        (app("x", networks=["mqtt"]), app("y", networks=["mqtt?"]), True),
        (app("x", networks=["mqtt"]), app("y", network_mode="mqtt"), True),
        (app("x", networks=["host?"]), app("y", networks=["host?"]), False),
        (app("x", network_mode="host"), app("y", network_mode="host"), False),
        (app("x", container_name="vpn"), app("y", network_mode="container:vpn"), True),
        (app("x"), app("y", volumes_from=["container:x-web-1:ro"]), True),
        (app("x"), app("y", network_mode="container:vpn"), False),
        (app("x", volumes=[{"name": "films"}]), app("y", volumes=[{"name": "films", "external": True}]), True),
        (app("x", volumes=[NAS]), app("y", volumes=[NAS]), False),
        (app("x", address=ADDRESS), app("y", address=ADDRESS), True),
        (app("x", address=ADDRESS), app("y", address="192.168.1.54"), False),
        (app("x", MEDIA), app("y", MEDIA), True),
        (app("x", MEDIA), app("y", bind("/srv/media/films", read_only=True)), True),
        (app("x", MEDIA), app("y", bind("/srv/media2")), False),
        (app("x"), app("y", bind("/srv", read_only=True)), False),
        (app("x", bind("/srv/media", read_only=True)), app("y", bind("/srv/media", read_only=True)), False),
        (app("x", MEDIA, shares=["/srv/media"]), app("y", bind("/srv/media/films")), False),
        (app("x", MEDIA), app("y", bind("/", read_only=True)), False),
        (app("x", bind("/etc/localtime")), app("y", bind("/etc/localtime")), False),
    ],
)
def test_what_ties_two_apps(first, second, are_tied):
    assert bool(groups.tie(first, second)) == bool(groups.tie(second, first)) == are_tied


def test_a_group_has_all_that_are_tied_through_others_in_the_order_of_their_start():
    apps = [
        app("a", network_mode="container:b-web-1"),
        app("alone"),
        app("c", networks=["vpn"]),
        app("b", networks=["vpn?"]),
    ]
    found = [[member.name for member in group] for group in groups.partition(apps)]
    assert sorted(found) == [["alone"], ["c", "b", "a"]]


def neighbours(version, **deployed):
    """`deployed`: {node: its app}."""
    records = {other.name: record_of(other, node=node) for node, other in deployed.items()}
    return find_neighbours(SITE, Placement(ADDRESSES, SwarmListing({}, {})), version, records)


def candidates(version, with_data="", available="abm", **deployed):
    reports = {node: NodeReport(has_data=node == with_data) for node in available}
    return list(beside_neighbours(version.name, neighbours(version, **deployed), reports))


def test_a_new_app_joins_its_neighbour_even_on_an_empty_path():
    assert candidates(app("x", MEDIA), b=app("y", MEDIA)) == ["b"]
    assert candidates(app("x", MEDIA), b=app("y", MEDIA), with_data="b") == ["b"]
    assert candidates(app("x", MEDIA), cloud=app("y", MEDIA)) == ["a", "b", "m"]


@pytest.mark.parametrize("facts", [{"with_data": "a"}, {"available": "am"}])
def test_a_new_app_starts_neither_without_its_data_nor_without_its_neighbour(facts):
    with pytest.raises(Refused):
        candidates(app("x", MEDIA), b=app("y", MEDIA), **facts)


def test_neighbours_on_two_nodes_are_refused_with_the_move_that_cures_it():
    with pytest.raises(Refused) as refusal:
        candidates(app("x", networks=["db?", "mqtt?"]), a=app("db", networks=["db"]), b=app("mq", networks=["mqtt"]))
    assert "rpiomega move mq --to a" in refusal.value.hint


def test_the_owner_can_part_a_path_but_not_a_network():
    assert check_neighbours("x", None, "a", neighbours(app("x", MEDIA), b=app("y", MEDIA)))
    version = app("x", networks=["mqtt?"])
    found = neighbours(version, b=app("y", networks=["mqtt"]))
    for old in (None, app("x")):
        with pytest.raises(Refused):
            check_neighbours("x", old, "a", found)
    assert check_neighbours("x", version, "a", found)  # as after a failover
    assert not check_neighbours("x", None, "b", found)


def test_the_neighbour_of_a_replicated_app_is_warned():
    found = neighbours(app("x", networks=["mqtt?"]), m=app("y", networks=["mqtt"], replicate=AUTO))
    assert check_neighbours("x", None, "m", found)


def test_an_address_is_never_newly_shared_across_nodes():
    version = app("x", networks=["mqtt?"], address=ADDRESS)
    other = app("y", networks=["mqtt"], address=ADDRESS)
    assert len(groups.partition([app("x", address=ADDRESS), other])) == 1
    with pytest.raises(Refused, match=ADDRESS):  # although their network is parted already
        check_neighbours("x", app("x", networks=["mqtt?"]), "a", neighbours(version, b=other))
    (warning,) = check_neighbours("x", version, "a", neighbours(version, b=other))  # as after a restore
    assert "rpiomega move y --to a" in warning
