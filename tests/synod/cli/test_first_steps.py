"""The first commands of the manual work as they stand."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from synod.local import LocalCluster

pytestmark = pytest.mark.slow


PAGE = Path(__file__).parents[3] / "docs/tutorials/getting-started.md"


def test_what_the_manual_says_to_type_first_works_as_it_stands(here: LocalCluster) -> None:
    lines = re.findall(r"^\$ (.*)$", PAGE.read_text(), re.MULTILINE)
    first, last = (
        next(i for i, line in enumerate(lines) if line.startswith(f"synod {command} "))
        for command in ("put", "tail")
    )
    assert here.running()
    synod = f'synod() {{ "{sys.executable}" -m synod "$@"; }}'
    done = subprocess.run(
        ["/bin/sh", "-e", "-c", "\n".join([synod, *lines[first : last + 1]])],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done
    assert re.search(r"^revision \d+\nhello\s*accepted at revision \d+\nhi", done.stdout), done
