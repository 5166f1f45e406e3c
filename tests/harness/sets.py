"""The two sets of tests. A test is in ``user`` unless it is marked ``system`` or ``slow``."""

import pytest

SYSTEM_FIXTURES = {"docker"}
"""A test that uses one of these needs no mark."""


def pytest_addoption(parser):
    parser.addoption("--set", choices=("user", "system"), help="Run the tests of `make test` or test-system.")


def set_of(item):
    is_marked = any(mark.name in ("system", "slow") for mark in item.iter_markers())
    return "system" if is_marked else "user"


def pytest_itemcollected(item):
    if SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)


def pytest_collection_modifyitems(config, items):
    if chosen := config.getoption("--set"):
        config.hook.pytest_deselected(items=[item for item in items if set_of(item) != chosen])
        items[:] = [item for item in items if set_of(item) == chosen]
