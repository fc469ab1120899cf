import pytest

from tests.search import machines
from tests.search.household import household


@pytest.fixture(autouse=True, scope="session")
def mount_namespaces():
    if problem := machines.problem():
        pytest.skip(problem)


@pytest.fixture
def home():
    with household() as created:
        yield created
