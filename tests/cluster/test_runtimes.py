"""Which runtime a task gets, and which instances take it."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from agent.decide.actions import Start
from agent.decide.ignored_images import ASKED, KEPT, image_setting
from agent.decide.model import LocalTask
from agent.decide.reconcile import reconcile
from agent.decide.view import View
from agent.host.folder import AgentFolder, FolderError
from agent.runtimes import joined
from cluster.containers.confinement import Confinement
from cluster.containers.runtimes import NO_DOCKER, REFUSES_IMAGES, as_containers, runtime_for
from cluster.fit.demands import demands_of
from cluster.records import Sandbox, Task, TaskDefinition, TaskOverride
from cluster.state import At
from journal.types import Revision

PD, DP = "process,docker", "docker,process"
SHARED = {"scope": "shared", "autoprovision": True}
PINNED = {**SHARED, "labels": {"io.synod.pinned": "true"}}


def defined(volume: Any = None, network: str = "bridge", **fields: Any) -> TaskDefinition:
    main = {"name": "main", "image": "nginx", "command": ["true"], "memory": 64, **fields}
    volumes = [{"name": "data", "dockerVolumeConfiguration": volume}] if volume else []
    return TaskDefinition.from_map(
        {
            "family": "f",
            "revision": 1,
            "networkMode": network,
            "containerDefinitions": [main],
            "volumes": volumes,
        }
    )


def agent(runtime: str, **more: str) -> dict[str, str]:
    both = {"synod.runtimes": runtime} if "," in runtime else {}
    return {"runtime": runtime.partition(",")[0], **both, **more}


def refusal(definition: TaskDefinition, attributes: dict[str, str], tenant: str = "") -> str:
    return next(filter(None, (it.refusal(attributes) for it in demands_of(definition, tenant))), "")


@pytest.mark.parametrize(
    ("definition", "gets"),
    [
        (defined(), ["process", "docker"]),
        (defined(PINNED), ["process", "docker"]),
        (as_containers(defined()), ["docker", "docker"]),
        (defined(command=[]), ["docker", "docker"]),
        (defined(readonlyRootFilesystem=True), ["docker", "docker"]),
        (defined(SHARED), ["docker", "docker"]),
        (defined({"driver": "nfs"}), ["docker", "docker"]),
        (defined(image=""), ["process", "process"]),
    ],
)
def test_a_task_gets_the_first_runtime_unless_only_the_other_can_run_it(
    definition: TaskDefinition, gets: list[str]
) -> None:
    assert [runtime_for(definition, each.split(",")) for each in (PD, DP)] == gets


def test_a_command_from_overrides_runs_as_a_process_as_it_always_did() -> None:
    overrides = TaskOverride.from_map({"containerOverrides": [{"name": "main", "command": ["true"]}]})
    assert runtime_for(defined(command=[]), PD.split(","), overrides) == "process"


@pytest.mark.parametrize(
    ("definition", "takers"),
    [
        (defined(), ["process", "docker", PD, DP]),
        (as_containers(defined()), ["docker", PD, DP]),
        (defined(image=""), ["process", PD, DP]),
    ],
)
def test_the_label_demands_docker_and_no_image_demands_processes(
    definition: TaskDefinition, takers: list[str]
) -> None:
    assert [it for it in ("process", "docker", PD, DP) if not refusal(definition, agent(it))] == takers


@pytest.mark.parametrize(("attribute", "tenant"), [("synod.confined", ""), ("synod.confines-tasks", "red")])
def test_confinement_goes_by_the_runtime_of_the_task(attribute: str, tenant: str) -> None:
    both = agent(PD, **{attribute: PD})
    on_host, as_root = defined(network="host"), defined(user="root")
    assert not refusal(on_host, both, tenant)
    assert "networkMode host" in refusal(as_containers(on_host), both, tenant)
    assert "user 'root'" in refusal(as_root, both, tenant)
    assert not refusal(as_containers(as_root), both, tenant)


def test_an_agent_that_is_not_root_confines_only_containers() -> None:
    both = agent(PD, **{"synod.confines-tasks": "docker"})
    assert "cannot confine" in refusal(defined(), both, "red")
    assert not refusal(as_containers(defined()), both, "red")


def test_a_sandbox_needs_the_runtime_of_the_task_to_provide_it() -> None:
    found = joined(
        {"process": {"synod.sandbox.unavailable": "no bwrap"}, "docker": {"synod.sandbox": "docker"}}
    )
    boxed = replace(defined(), sandbox=Sandbox())
    assert refusal(boxed, agent(PD, **found)) == "cannot provide a sandbox: no bwrap"
    assert not refusal(as_containers(boxed), agent(PD, **found))


def test_a_directory_gains_a_runtime_and_loses_one_only_without_its_tasks(tmp_path: Path) -> None:
    def opened(runtime: str) -> closing[AgentFolder]:
        return closing(AgentFolder.open(tmp_path, "default", "i", runtime))

    old = LocalTask(
        id="old",
        task=Task(task_definition="f:1", cpu=0, memory=1),
        revision=Revision(1),
        definition=defined(),
    )
    with opened("docker") as folder:
        folder.write(old)
    with pytest.raises(FolderError, match="--runtime process,docker, or in a new directory"):
        opened("process")
    with opened(PD) as folder:
        folder.write(replace(old, id="new", runtime="process"))
    with pytest.raises(FolderError, match="still has task old of the runtime docker"):
        opened("process")
    with opened(PD) as folder:
        assert {it.id: it.runtime for it in folder.tasks().values()} == {"old": "docker", "new": "process"}
        folder.remove("old")
    with opened("process") as folder:
        assert folder.identity.runtime == "process"


@pytest.mark.parametrize(
    ("runtime", "rules", "refused"),
    [
        ("process", {"confinement": Confinement(PD)}, ""),
        ("docker", {"confinement": Confinement(PD)}, "networkMode host"),
        ("process", {"confines": PD}, ""),
        ("docker", {"confines": PD}, "networkMode host"),
        ("process", {"confines": "docker"}, "cannot confine"),
    ],
)
def test_the_agent_too_confines_by_the_runtime_of_the_task(runtime: str, rules: Any, refused: str) -> None:
    task = Task(task_definition="f:1", cpu=0, memory=1, team="red", confined="confines" in rules)
    local = LocalTask(
        id="t", task=task, revision=Revision(1), definition=defined(network="host"), runtime=runtime
    )
    view = View(desired={"t": At(task, Revision(1))}, local={"t": local}, ignores_images=True, **rules)
    actions = reconcile(view).actions
    assert any(isinstance(each, Start) for each in actions) == (not refused)
    assert refused in repr(actions)


def test_an_agent_without_docker_never_runs_a_container_as_a_process() -> None:
    task = Task(task_definition="f:1", cpu=0, memory=1)
    local = LocalTask(
        id="t", task=task, revision=Revision(1), definition=as_containers(defined()), runtime="process"
    )
    actions = reconcile(View(desired={"t": At(task, Revision(1))}, local={"t": local})).actions
    assert not any(isinstance(each, Start) for each in actions)
    assert "must run in a container" in repr(actions)


AS_PROCESS = defined(dockerLabels={"io.synod.runtime": "process"})


@pytest.mark.parametrize(
    ("definition", "why"), [(defined(), NO_DOCKER), (AS_PROCESS, ""), (defined(image=""), "")]
)
def test_without_docker_an_image_is_neither_placed_nor_started(definition: TaskDefinition, why: str) -> None:
    assert refusal(definition, agent("process", **{REFUSES_IMAGES: ""})) == why
    task = Task(task_definition="f:1", cpu=0, memory=1)  # as a scheduler of an earlier release places it
    local = LocalTask(id="t", task=task, revision=Revision(1), definition=definition, runtime="process")
    actions = reconcile(View(desired={"t": At(task, Revision(1))}, local={"t": local})).actions
    assert any(isinstance(each, Start) for each in actions) == (not why) and why in repr(actions)


def test_the_label_asks_for_processes_only_if_every_container_has_it() -> None:
    assert runtime_for(AS_PROCESS, DP.split(",")) == "process" and refusal(AS_PROCESS, agent("docker"))
    for first, gets in ((AS_PROCESS, "docker"), (defined(image=""), "process")):
        both = replace(
            first, container_definitions=first.container_definitions + defined(name="b").container_definitions
        )
        assert runtime_for(both, DP.split(",")) == gets
        assert bool(refusal(both, agent(DP))) == (gets == "process")


@pytest.mark.parametrize(
    ("option", "runtime", "before", "now"),
    [
        (None, "process", "", ""),
        (None, PD, ASKED, ""),
        (True, PD, "", ASKED),
        (None, "process", KEPT, KEPT),
        (False, "process", KEPT, ""),
        (None, DP, KEPT, ""),
    ],
)
def test_images_are_ignored_only_if_asked_or_kept(
    option: bool | None, runtime: str, before: str, now: str
) -> None:
    assert image_setting(option, runtime.split(","), before) == now
