"""The wheel of the client works with nothing but its own files and its declared requirements."""

import subprocess
import sys
import tomllib
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from scripts import client_wheel
from synod.local import LocalCluster

pytestmark = pytest.mark.slow

PROJECT = tomllib.loads((client_wheel.ROOT / "pyproject.toml").read_text())["project"]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return client_wheel.build(tmp_path_factory.mktemp("dist"))


def install(wheel: Path, directory: Path, extra: str = "") -> Path:
    """Unpack the wheel in ``directory``, and link its requirements, and theirs, from this environment."""
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(directory)
    waiting = list(metadata.distributions(path=[str(directory)]))
    while waiting:
        for required in map(Requirement, waiting.pop().requires or ()):
            if required.marker is None or required.marker.evaluate({"extra": extra}):
                waiting.append(package := metadata.distribution(required.name))
                for name in {file.parts[0] for file in package.files} - {"..", "__pycache__"}:
                    if not (directory / name).exists():
                        (directory / name).symlink_to(package.locate_file(name))
    return directory


def run(packages: Path, *arguments: object, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-S", "-P", *map(str, arguments)]
    environment = {"PYTHONPATH": str(packages), **variables}
    return subprocess.run(command, env=environment, cwd=packages, capture_output=True, text=True, timeout=120)


def test_wheel_is_pure_and_holds_only_the_journal_with_the_projects_version_and_bounds(wheel, tmp_path):
    name = f"synod_client-{PROJECT['version']}"
    assert wheel.name == f"{name}-py3-none-any.whl"
    with zipfile.ZipFile(wheel) as archive:
        files = archive.namelist()
        archive.extractall(tmp_path)
    assert {file.partition("/")[0] for file in files} == {"journal", f"{name}.dist-info"}
    assert "journal/py.typed" in files and not [file for file in files if file.endswith(".so")]
    requirements = map(Requirement, metadata.Distribution.at(tmp_path / f"{name}.dist-info").requires)
    required = {requirement for requirement in requirements if requirement.marker is None}
    assert required < set(map(Requirement, PROJECT["dependencies"]))
    assert not {requirement.name for requirement in required} & {"plyvel", "grpcio"}


@pytest.mark.parametrize(("tls", "extra"), [("off", ""), ("require", ""), ("off", "grpcio")])
def test_three_clients_and_the_recipes_work_against_a_node(wheel, tmp_path, tls, extra):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=1, tls=tls)
    cluster.start()
    try:
        packages = install(wheel, tmp_path / "packages", extra)
        cluster.wait_ready(60.0)
        identity = {"SYNOD_IDENTITY": str(cluster.identity())} if tls == "require" else {}
        program = Path(__file__).with_name("client_program.py")
        done = run(packages, program, cluster.endpoints[0], SYNOD_TRANSPORT=extra, **identity)
    finally:
        cluster.stop()
    assert (done.returncode, done.stdout) == (0, "|||\n"), done.stderr


def test_grpcio_transport_without_the_extra_names_it(wheel, tmp_path):
    program = "import journal.client; journal.client.connect('127.0.0.1:1')"
    error = run(install(wheel, tmp_path), "-c", program, SYNOD_TRANSPORT="grpcio").stderr.splitlines()[-1]
    assert "InvalidRequest" in error and "synod-client[grpcio]" in error


def test_client_that_was_installed_over_synod_refuses_to_be_imported(wheel, tmp_path):
    (install(wheel, tmp_path) / "synod-1.0.0.dist-info").mkdir()
    assert "Uninstall both, and install one" in run(tmp_path, "-c", "import journal").stderr.splitlines()[-1]
