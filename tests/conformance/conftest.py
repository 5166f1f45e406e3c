"""Third-party programs from conda-forge, against the cluster of the API's tests."""

import pytest

from synod.local import LocalCluster
from tests.api.world import client_of, serving
from tests.conformance.stage import Stage
from tests.support.waiting import DEADLINE_S


@pytest.fixture(scope="package")
def served(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("api"), nodes=3) as cluster:
        yield cluster


@pytest.fixture(scope="package")
def ecs(served):
    with client_of(served.endpoints[0]) as client:
        yield client


@pytest.fixture
def stage(tmp_path):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=3, tls="local")
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        yield Stage(cluster, tmp_path)
    finally:
        cluster.kill_all()
