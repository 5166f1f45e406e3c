"""The table of clients is written by a whole run, failures included, and by no other."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


ROOT = Path(__file__).parents[2]
TESTS = (
    "import pytest\npytestmark = pytest.mark.client('pytest')\ndef test_a(): assert 0\ndef test_b(): pass\n"
)


def test_only_a_whole_run_writes_it(tmp_path):
    page, before = tmp_path / "clients.md", (ROOT / "docs/guides/integrations.md").read_text()
    page.write_text(before)
    (tmp_path / "test_it.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conformance.clients", f"--client-table={page}"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run([*command, "--exitfirst"], cwd=tmp_path, env=environment, check=False)
    assert page.read_text() == before
    subprocess.run(command, cwd=tmp_path, env=environment, check=False)
    row = f"| `pytest` | {pytest.__version__} | FAILED, 1 of 2 | [test_it.py](../../test_it.py) |\n"
    assert page.read_text() == before.partition("| `")[0] + row
