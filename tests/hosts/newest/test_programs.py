"""The tests of Docker and of balancers pass with the newest engine and HAProxy that Debian has."""

import re
import subprocess
import sys
from tempfile import TemporaryDirectory

import pytest

from tests.hosts.debian.images import ROOT
from tests.hosts.newest.layer import WITH_LAYER

pytestmark = [pytest.mark.system, pytest.mark.timeout(7200)]

USES_ENGINE = re.compile(r"[Dd]ockerd|def \w+\([^)]*\bdocker\b|RUNTIMES|, \"docker\"")


def with_engine(*patterns):
    files = (file for pattern in patterns for file in sorted(ROOT.glob(f"tests/{pattern}")))
    return [file for file in files if file.name != "conftest.py" and USES_ENGINE.search(file.read_text())]


SUITES = {
    "agent": with_engine("agent/**/test_*.py"),
    "network": with_engine("agent/enclosed/*.py"),
    "volumes": with_engine("volumes/test_*.py"),
    "commands": with_engine("synod/cli/test_*.py", "api/**/test_*.py"),
    "balancer": ["tests/balancer"],
}


@pytest.mark.parametrize("suite", SUITES)
def test_a_suite_passes_with_the_newest_programs(suite):
    selection = ("-m", "system and not long", "-k", "not ([process] or [process- or -process] or bubblewrap)")
    tests = ("tests/hosts/newest/versions.py", *SUITES[suite])
    command = [*WITH_LAYER, sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *selection, *tests]
    # Without --basetemp, pytest also cleans up after other runs, and an error there loses its report.
    with TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        assert subprocess.run([*command, f"--basetemp={scratch}/tmp"], cwd=ROOT).returncode == 0
