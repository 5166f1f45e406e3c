"""The sets of tests. A test is in ``user`` unless it is marked ``long``, ``system`` or ``slow``."""

import pytest

SYSTEM_FIXTURES = {"docker"}
"""A test that uses one of these needs no mark."""


def long(*values):
    """Return a case of ``parametrize`` that only ``make test-long`` runs."""
    return pytest.param(*values, marks=pytest.mark.long)


def in_ci(count, values):
    """Return the cases of one parameter, of which CI runs the first ``count``."""
    return [value if number < count else long(value) for number, value in enumerate(values)]


def pytest_addoption(parser):
    parser.addoption("--set", choices=("user", "system", "long"), help="Run only the tests of this set.")


def set_of(item):
    marks = {mark.name for mark in item.iter_markers()}
    return "long" if "long" in marks else "system" if marks & {"system", "slow"} else "user"


def pytest_itemcollected(item):
    if SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)


def pytest_collection_modifyitems(config, items):
    if chosen := config.getoption("--set"):
        config.hook.pytest_deselected(items=[item for item in items if set_of(item) != chosen])
        items[:] = [item for item in items if set_of(item) == chosen]
