"""The Compose projects that 0.2.0 applied (``recorders/merged.py``) move over with their data."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from agent.docker.api import DockerApi
from tests.dockerd import Dockerd, dockerd
from tests.harness.sets import in_ci
from tests.released.conftest import Recording
from tests.released.opening import output, set_clock_back
from tests.released.recorders.merged import TOOL, WIKI, served_rows
from tests.support.waiting import until
from tests.synod.cli.conftest import Synod
from tests.synod.cli.conftest import synod as synod
from tests.volumes.world import rows

pytestmark = pytest.mark.system

RECORDING = Recording("45a87bd", "merged")


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    set_clock_back(monkeypatch, tmp_path / "clock", RECORDING.said["stopped"])
    return RECORDING.unpack(tmp_path / "data")


@contextmanager
def running(synod: Synod, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("SYNOD_DIR", str(folder))
    try:
        output(synod, "up", "--detach", "--no-detect", "--timeout", "120")
        yield
    finally:
        output(synod, "down")


def fill(engine: Dockerd, data: Path) -> None:
    """Give an engine the recorded volumes and containers, and start those. That adds a row."""
    notes = [*data.glob("cluster/agent-1/tasks/*/*/docker.json")]  # they hold the containers' ids

    async def create(api: DockerApi) -> None:
        for name, labels in RECORDING.said["volumes"].items():
            await api.create_volume({"Name": name, "Labels": labels})
            place = engine.folder / "data/volumes" / name / "_data"
            shutil.copytree(data / "volumes" / name, place, dirs_exist_ok=True)
        for name, container in RECORDING.said["containers"].items():
            described = container["HostConfig"]["Links"] or ()  # as /OTHER:/OWN/ALIAS
            links = [re.sub(":.*/", ":", link) for link in described]
            config = container["Config"] | {"HostConfig": container["HostConfig"] | {"Links": links}}
            created = await api.create(name.removeprefix("/"), config)
            await api.start(created)
            for note in notes:
                note.write_text(note.read_text().replace(container["Id"], created))

    engine.call(create)
    plan = data / "cluster/cluster.json"
    plan.write_text(plan.read_text().replace(RECORDING.said["socket"], str(engine.socket)))


@pytest.mark.parametrize("containers", in_ci(1, ["running", "stopped"]))
def test_a_merged_task_becomes_services_with_its_volumes(containers, data, synod, monkeypatch):
    ok, file = partial(output, synod), data / "compose.yaml"
    file.write_text(WIKI)
    monkeypatch.setenv("RELEASE", "2")
    with dockerd() as engine:
        fill(engine, data)
        until(lambda: served_rows() == ["1", "1"])
        if containers == "stopped":
            for name in RECORDING.said["containers"]:
                engine.call(lambda api, name=name: api.stop(name.removeprefix("/"), 3))
        with running(synod, data / "cluster", monkeypatch):
            before = ["1"] * (2 if containers == "running" else 3)
            until(lambda: served_rows() == before)
            [merged] = json.loads(ok("service", "list", "--json"))["services"]
            assert merged["service"] == "wiki-web"

            changes = ok("apply", file)
            assert "service wiki-db: created" in changes and "service wiki-web: updated" in changes
            until(lambda: served_rows() == [*before, "2"])
            [anonymous] = (engine.folder / "data/volumes").glob("wiki_db-*")
            # Each merged task has an anonymous volume of its own, and the last one's is carried over.
            assert rows(anonymous / "_data") == [*(before if containers == "running" else ["1"]), "2"]
            assert ok("apply", file).endswith("nothing to change\n")
            back = synod("service", "rollback", "wiki-web")
            assert back.code and "now runs as service wiki-db" in back.err


def test_a_project_that_ran_as_processes_stays_so(data, synod, monkeypatch):
    (file := data / "compose.yaml").write_text(TOOL)
    with running(synod, data / "processes", monkeypatch):
        assert "image: expected NAME" in synod("apply", "-p", "other", str(file)).err
        for _ in ("as that release left it", "moved over"):
            applied = synod("apply", str(file))
            assert applied.code == 0 and "runs as processes, and stays so" in applied.err, applied
        assert "image: expected NAME" in synod("apply", "--containers", str(file)).err
