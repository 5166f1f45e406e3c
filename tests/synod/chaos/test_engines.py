"""The phase of ``make chaos-control`` in which real Docker engines hang and die."""

import subprocess
import sys
from pathlib import Path

import pytest

from synod.chaos.network import enclosed

pytestmark = pytest.mark.long

PHASE = "import pathlib, sys, tests.chaos.engines as it; it.run(pathlib.Path(sys.argv[1]), print, 'require')"


@pytest.mark.timeout(900)
def test_service_survives_a_docker_engine_that_hangs_and_one_that_dies(
    tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    init = ["sh", "-c", '"$@"; exit $?', "init"]  # PID 1 reaps the orphans of a killed engine
    command = enclosed([*init, sys.executable, "-u", "-c", PHASE, str(tmp_path)])
    subprocess.run(command, cwd=pytestconfig.rootpath, check=True)
