"""The upgrade under load, in the cases for which CI has no time."""

import pytest

from tests.released import test_upgrade
from tests.released.conftest import FIRST, LATEST, SECOND, THIRD
from tests.released.test_upgrade import Case

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        "case",
        [
            pytest.param(Case(FIRST, is_bare=True), id="first-by-hand"),
            pytest.param(Case(SECOND), id="second-by-hand"),
            pytest.param(Case(THIRD), id="third-by-hand"),
            pytest.param(Case(THIRD, by_machine=True), id="third-by-machine"),
            pytest.param(Case(LATEST, transport="grpcio"), id="latest-by-hand-grpcio"),
            pytest.param(Case(LATEST, by_machine=True), id="latest-by-machine"),
            pytest.param(Case(LATEST, by_machine=True, transport="grpcio"), id="latest-by-machine-grpcio"),
        ],
    ),
]
test_a_cluster_is_upgraded_under_load = test_upgrade.test_a_cluster_is_upgraded_under_load
