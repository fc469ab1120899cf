"""The quorum rule, against the fault tolerance tables in the documentation of Docker Swarm and Consul."""

import pytest

from omega.system import quorum


@pytest.mark.parametrize(
    ("voters", "majority", "tolerance"),
    [(1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (6, 4, 2), (7, 4, 3)],
)
def test_majority_and_failure_tolerance_of_a_healthy_cluster(voters, majority, tolerance):
    assert quorum.majority(voters) == majority
    assert quorum.failure_tolerance(voters, voters) == tolerance


@pytest.mark.parametrize(
    ("available", "voters", "has_quorum", "tolerance"),
    [
        (0, 0, False, -1),
        (0, 1, False, -1),
        (1, 2, False, -1),
        (0, 3, False, -2),
        (1, 3, False, -1),
        (2, 3, True, 0),
        (2, 4, False, -1),
        (3, 4, True, 0),
        (4, 5, True, 1),
    ],
)
def test_unavailable_voters_count_towards_the_total(available, voters, has_quorum, tolerance):
    assert quorum.has_quorum(available, voters) is has_quorum
    assert quorum.failure_tolerance(available, voters) == tolerance
