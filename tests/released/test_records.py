"""A release's data holds only some fields, and mostly their defaults. So its declarations are compared."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.sets import in_ci
from tests.released.conftest import HERE


def stored_form(source: Path) -> set[str]:
    command = [sys.executable, "-c", (HERE / "records.py").read_text()]
    return set(subprocess.check_output(command, cwd=source, text=True).splitlines())


@pytest.mark.slow
@pytest.mark.parametrize("release", in_ci(1, ["latest", "fourth", "third"]))
def test_every_field_and_enum_value_keeps_its_stored_name(release, request):
    released = stored_form(request.getfixturevalue(release).source())
    assert {"Step.retryDelayS", "Share.priorityMax may be absent"} <= released
    assert sorted(released - stored_form(HERE.parents[1])) == []
