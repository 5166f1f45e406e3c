"""Third-party programs from conda-forge, against the cluster of the API's tests."""

import pytest

from tests.api.world import client_of, serving


@pytest.fixture(scope="package")
def served(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("api"), nodes=3) as cluster:
        yield cluster


@pytest.fixture(scope="package")
def ecs(served):
    with client_of(served.endpoints[0]) as client:
        yield client
