"""The wheel, a git URL and the .run file each run the README, and so do the lower bounds of the requirements.

Each is installed in ``/opt/synod``, as the manual says, but the test has its own ``/opt``.
"""

import subprocess
from pathlib import Path

import pytest

from tests.hosts.pythons import BUILDER, INTERPRETER, LOWEST_TO_RUN, LOWEST_WHEELS, PROJECT, VERSION, WHEELS
from tests.support.readme import ROOT, follow, recipe

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

IMPORT_EVERYTHING = """
import importlib, importlib.metadata
for file in importlib.metadata.files("synod"):
    # The FUSE server runs on the system's Python, and only pytest imports the plugin.
    if str(file) == "synod/testing/plugin.py":
        continue
    if file.suffix == ".py" and not {"__main__.py", "docs", "fuse"} & set(file.parts):
        importlib.import_module(".".join(file.with_suffix("").parts).removesuffix(".__init__"))
"""
OWN_TEST = """
def test_a_write_survives(synod_cluster):
    with synod_cluster.connect() as journal:
        journal.put(b"a", b"1")
        synod_cluster.kill("leader")
        assert journal.get(b"a").value == b"1"
"""


def output(*words: object) -> str:
    done = subprocess.run([*map(str, words)], input="", capture_output=True, text=True)
    assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module", autouse=True)
def offline():
    assert BUILDER.exists(), "first run: python -m tests.hosts.pythons"
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("PYTHONPATH", raising=False)
        patch.setenv("PIP_NO_INDEX", "1")
        patch.setenv("PIP_NO_CACHE_DIR", "1")
        patch.setenv("PIP_FIND_LINKS", WHEELS.as_uri())
        patch.setenv("CFLAGS", "-O0")
        yield


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """What can be installed. The git URL gives the last commit, and the others the working tree."""
    folder = tmp_path_factory.mktemp("dist")
    output(BUILDER, ROOT / "scripts/dist.py", folder)
    [wheel], [installer] = folder.glob("*.whl"), folder.glob("*.run")
    git = f"git+{ROOT.as_uri()}"
    return {"wheel": wheel, "git": git, "run": installer, "lowest": git}  # pip builds from a git URL


@pytest.mark.parametrize("kind", ["wheel", "git", "run", "lowest"])
def test_an_installation_follows_the_readme(kind, sources, docker, tmp_path, monkeypatch):
    if kind == "lowest":
        monkeypatch.setenv("PIP_FIND_LINKS", LOWEST_WHEELS.as_uri())
    for name in ("opt", "bin", "home"):
        (tmp_path / name).mkdir()
    mounts = 'mount --bind "$0/opt" /opt && mount --bind "$0/bin" /usr/local/bin && exec "$@"'
    inside = ["unshare", "--mount", "sh", "-c", mounts, str(tmp_path)]
    if kind == "run":
        output(*inside, "env", f"PYTHON={INTERPRETER}", "sh", sources[kind])
        venv = str((tmp_path / "bin/synod").readlink().parents[1])
    else:
        venv = "/opt/synod"
        output(*inside, INTERPRETER, "-m", "venv", venv)
        output(*inside, f"{venv}/bin/pip", "install", sources[kind])

    synod = [*inside, f"{venv}/bin/synod"]
    assert output(*synod, "version").startswith(f"synod {PROJECT['version']} (Python {VERSION}.")
    manual = Path(output(*synod, "--help").split()[-1])
    assert manual.is_relative_to(venv)
    output(*inside, "ls", *(manual / page.relative_to(ROOT / "docs") for page in ROOT.glob("docs/**/*.md")))
    output(*inside, f"{venv}/bin/python", "-P", "-W", "error", "-c", IMPORT_EVERYTHING)

    follow(docker, tmp_path / "home", venv, lambda command: [*inside, "sh", "-c", command])
    chaos = [*recipe("chaos", venv), "--minutes=0.2", "--seed=1", f"--dir={tmp_path}/chaos"]
    assert "PASSED" in output(*inside, *chaos)

    if kind in ("wheel", "lowest"):
        output(*inside, f"{venv}/bin/pip", "install", "synod[testing]")
        (tests := tmp_path / "home/test_own.py").write_text(OWN_TEST)
        for transport in ("builtin", "grpcio"):
            command = ["env", f"SYNOD_TRANSPORT={transport}", f"{venv}/bin/pytest", "-Werror", tests]
            assert "1 passed" in output(*inside, *command)
    if kind == "lowest":
        assert "Would install" not in output(
            *inside, f"{venv}/bin/pip", "install", "--dry-run", *LOWEST_TO_RUN
        )
