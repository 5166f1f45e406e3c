"""The upgrade under load, in the cases for which CI has no time."""

import pytest

from tests.released import test_upgrade
from tests.released.conftest import latest_source as latest_source
from tests.released.test_upgrade import Case

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        "case",
        [
            pytest.param(Case(transport="grpcio"), id="by-hand-grpcio"),
            pytest.param(Case(by_machine=True), id="by-machine"),
            pytest.param(Case(by_machine=True, transport="grpcio"), id="by-machine-grpcio"),
        ],
    ),
]
test_a_cluster_is_upgraded_under_load = test_upgrade.test_a_cluster_is_upgraded_under_load
