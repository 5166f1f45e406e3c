"""How many schedulers race in a test: two, but only one in CI where the fixture ``rivalry`` is used."""

import pytest

from tests.harness.sets import in_ci

_count = 2
always_two = pytest.mark.parametrize("rivalry", [2], indirect=True)


def scheduler_count():
    return _count


@pytest.fixture(params=in_ci(1, [1, 2]))
def rivalry(request, monkeypatch):
    monkeypatch.setitem(globals(), "_count", request.param)
