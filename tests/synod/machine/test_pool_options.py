"""A machine's pool and providers: kept, passed on, and refused where they cannot apply.

``providers.py`` has them on running machines.
"""

import json
from pathlib import Path

import pytest

from synod.cli.machine_setup import placed
from synod.cli.systemd import machine_units
from synod.machine.folder import FOLDER_VARIABLE, MachineError, MachineFolder
from synod.machine.plan import SERVER, WORKER, Machine, options_of
from tests.synod.cli.conftest import Synod
from tests.synod.cli.conftest import synod as synod

MACHINE = Machine("main", "m-1234", "10.0.0.1", "1234", True, roles=(SERVER,), wanted=(SERVER, WORKER))
AGENT_TOKEN = f"synod-agent-{'a' * 52}-{'a' * 26}"


def test_they_reach_the_units_and_an_earlier_release_reads_a_file_without(tmp_path: Path, monkeypatch):
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    folder = MachineFolder()
    folder.set_endpoints(["10.0.0.1:7401"])
    folder.write(MACHINE)
    assert not {"placement", "providers"} & json.loads(folder.file.read_text()).keys()
    written = folder.write(placed(MACHINE, ["--pool=-p"])._replace(providers=("*=/bin/sh 'a b'",)))
    assert folder.read() == written
    for program, words in (("agent", " --pool -p "), ("scheduler", " --provider \"*=/bin/sh 'a b'\"")):
        *_, unit = machine_units(program, options_of(written, program, str(tmp_path)), folder).values()
        assert words in unit.replace("\n", " ")


def test_a_worker_stays_in_its_pool() -> None:
    worker = placed(MACHINE, ["--pool=a"]).with_roles(WORKER)
    assert placed(worker, []) == placed(worker, ["--pool=a"]) == worker
    with pytest.raises(MachineError, match="became a worker with --pool=a"):
        placed(worker, ["--pool=b"])


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (f"join {AGENT_TOKEN} --pool p", "needs --pool and --endpoints"),
        (f"join {AGENT_TOKEN} --machine m", "--machine needs --pool"),
        (f"join {AGENT_TOKEN} --pool a/b", "expected 1 to 255 letters"),
        (f"join {AGENT_TOKEN.replace('agent', 'api')} --pool p", "it is for role api"),
        ("systemd scheduler --endpoints 127.0.0.1:1 --provider p=sh", "needs an absolute path"),
    ],
)
def test_what_cannot_be_is_refused(synod: Synod, words: str, said: str) -> None:
    done = synod(*words.split())
    assert done.code == 64 and said in done.err, done
