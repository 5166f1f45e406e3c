"""Every task of a job has a ``TMPDIR`` that it may empty."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from agent.docker.directories import with_own_temporary
from agent.docker.spec import create_config
from agent.host import temporary
from agent.process import spec
from cluster.records import Sandbox
from cluster.records.tasks import JobTask
from tests.support.agent.processes import local_task


def of_job(**variables):
    local = local_task("true", image="x")
    given = {"environment": [{"name": name, "value": value} for name, value in variables.items()]}
    container = local.container("main").from_map(local.container("main").to_map() | given)
    return replace(
        local,
        task=replace(local.task, job=JobTask(job="j", step="s", index=0, attempt=1)),
        definition=replace(local.definition, container_definitions=(container,)),
    )


def of_process(local, base):
    made = spec.make_spec(
        local,
        local.container("main"),
        base=base,
        environment={},
        logs=spec.LogLimits(),
        bindings=(),
        group=None,
    )
    return made["env"].get("TMPDIR")


@pytest.fixture
def base(tmp_path, monkeypatch):
    monkeypatch.setattr(temporary, "links", lambda: tmp_path / "links")
    return tmp_path / "tasks/t1/main"


@pytest.mark.parametrize("of_agent", [{}, {"TMPDIR": "/agents"}])
def test_a_process_has_its_own(base, monkeypatch, of_agent):
    monkeypatch.setattr(os, "environ", of_agent)
    assert Path(of_process(of_job(), base)).resolve(strict=True) == base / "tmp"
    assert of_process(of_job(TMPDIR="/set"), base) == "/set"
    assert of_process(local_task("true"), base) == of_agent.get("TMPDIR")


def test_a_link_that_another_user_could_replace_is_not_used(base):
    temporary.links().mkdir()
    temporary.links().chmod(0o777)
    assert of_process(of_job(), base) == str(base / "tmp")


def test_a_sandbox_has_its_scratch_space(base, monkeypatch):
    monkeypatch.setattr(spec, "guarded", lambda made, *_: made)
    local = of_job()
    assert of_process(replace(local, definition=replace(local.definition, sandbox=Sandbox())), base) == "/tmp"


@pytest.mark.parametrize(("start", "path"), [("/tmp/", "/synod/tmp"), ("/", "/tmp")])
def test_a_containers_scratch_files_are_not_in_its_working_directory(tmp_path, start, path):
    config = create_config(local := of_job(), local.main, instance="i")
    config = with_own_temporary(config, local, tmp_path, start)
    assert [it for it in config["Env"] if it.startswith("TMPDIR=")] == [f"TMPDIR={path}"]
    assert [it["Target"] for it in config["HostConfig"]["Mounts"]] == [path] * (path != "/tmp")


def test_a_container_has_tmp_unless_it_or_its_image_sets_another():
    def given(local, *of_image):
        config = create_config(local, local.container("main"), instance="i", image_variables=of_image)
        return [it for it in config["Env"] if it.startswith("TMPDIR=")]

    assert given(of_job()) == ["TMPDIR=/tmp"] and given(of_job(TMPDIR="/set")) == ["TMPDIR=/set"]
    assert given(of_job(), "TMPDIR=/images") == given(local_task("true", image="x")) == []
