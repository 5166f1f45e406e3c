"""Environment variables that are set for grpcio's core before it starts."""

import subprocess
import sys
from importlib.metadata import version

import pytest

from journal.rpc.core_settings import EXPERIMENTS, NO_EVENT_ENGINE, VERBOSITY, _installed, apply


@pytest.mark.parametrize(
    ("release", "experiments"),
    [
        ("1.80.0", NO_EVENT_ENGINE),
        ("1.85.1", NO_EVENT_ENGINE),
        ("1.86.0", None),
        ("1.79.9", None),
        ("2", None),
    ],
)
def test_grpc_experiments_variable_is_set_only_for_tested_grpcio_releases(
    release: str, experiments: str | None
) -> None:
    environ: dict[str, str] = {}
    apply(environ, release)
    assert environ.get(EXPERIMENTS) == experiments
    assert environ[VERBOSITY] == "NONE"


def test_variables_set_by_the_user_are_kept() -> None:
    environ = {EXPERIMENTS: "", VERBOSITY: "DEBUG"}
    apply(environ, "1.85.1")
    assert environ == {EXPERIMENTS: "", VERBOSITY: "DEBUG"}


def test_installed_grpcio_accepts_the_settings_silently() -> None:
    """grpcio prints an error for an unknown experiment name, whatever its verbosity."""
    program = (
        "import journal.rpc, asyncio, grpc, grpc.aio\n"
        "async def main():\n"
        "    async with grpc.aio.insecure_channel('127.0.0.1:1') as channel:\n"
        "        channel.get_state(try_to_connect=True)\n"
        "asyncio.run(main())\n"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")


def test_installed_grpcio_version_is_found_without_importing_grpcio() -> None:
    assert _installed() == version("grpcio")
