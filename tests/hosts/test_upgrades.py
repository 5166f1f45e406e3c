"""The upgrade under load, from the releases for which CI has no time."""

import pytest

from tests.released import test_upgrade
from tests.released.conftest import FIRST, THIRD
from tests.released.test_upgrade import Case

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        "case",
        [
            pytest.param(Case(FIRST, is_bare=True), id="first-by-hand"),
            pytest.param(Case(THIRD), id="third-by-hand"),
            pytest.param(Case(THIRD, by_machine=True), id="third-by-machine"),
        ],
    ),
]
test_a_cluster_is_upgraded_under_load = test_upgrade.test_a_cluster_is_upgraded_under_load
