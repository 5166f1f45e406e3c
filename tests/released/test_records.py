"""A release's data holds only some fields, and mostly their defaults. So its declarations are compared."""

import subprocess
import sys

import pytest

from tests.released.conftest import HERE, VERSIONS


@pytest.mark.slow
def test_every_field_and_enum_value_keeps_its_stored_name():
    command = [sys.executable, "-m", "tests.released.records"]
    today = set(subprocess.check_output(command, cwd=HERE.parents[1], text=True).splitlines())
    files = {VERSIONS[file.parent.name]: file for file in HERE.glob("*/records.txt")}
    assert files.keys() >= {"0.2.0", "0.3.0.dev0", "1.0.0", "1.1.0"}
    for version, file in files.items():
        released = set(file.read_text().splitlines())
        assert {"Task.taskDefinition", "Service.loadBalancers may be absent"} <= released
        assert sorted(released - today) == [], version
