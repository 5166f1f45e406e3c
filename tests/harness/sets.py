"""The sets of tests. A test is in ``user`` unless it is marked ``long``, ``system`` or ``slow``."""

import json
import re

import pytest

SYSTEM_FIXTURES = {"docker"}
"""A test that uses one of these needs no mark."""
_MARKS_WHOLE_FILE = re.compile(rb"^pytestmark = \[?pytest\.mark\.(system|slow|long)\b", re.MULTILINE)


def long(*values):
    """Return a case of ``parametrize`` that only ``make test-long`` runs."""
    return pytest.param(*values, marks=pytest.mark.long)


def in_ci(count, cases):
    """Return cases of ``parametrize``; CI runs the first ``count``. A tuple fills several names."""
    rows = [case if type(case) is tuple else (case,) for case in cases]
    return [*(pytest.param(*row) for row in rows[:count]), *(long(*row) for row in rows[count:])]


def pytest_addoption(parser):
    parser.addoption("--set", choices=("user", "system", "long"), help="Run only the tests of this set.")


def set_of(item):
    marks = {mark.name for mark in item.iter_markers()}
    return "long" if "long" in marks else "system" if marks & {"system", "slow"} else "user"


def pytest_ignore_collect(collection_path, config):
    """``make test`` does not compile and import files that have no test for it."""
    if config.getoption("--set") != "user":
        return None
    is_marked = collection_path.suffix == ".py" and _MARKS_WHOLE_FILE.search(collection_path.read_bytes())
    return True if is_marked or collection_path.name == "enclosed" else None


def pytest_itemcollected(item):
    if SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    is_first_worker = getattr(config, "workerinput", {}).get("workerid", "gw0") == "gw0"
    if is_first_worker and (times := config.getoption("--times")):
        times.parent.mkdir(parents=True, exist_ok=True)
        times.with_suffix(".sets").write_text(json.dumps({item.nodeid: set_of(item) for item in items}))
    if chosen := config.getoption("--set"):
        config.hook.pytest_deselected(items=[item for item in items if set_of(item) != chosen])
        items[:] = [item for item in items if set_of(item) == chosen]
