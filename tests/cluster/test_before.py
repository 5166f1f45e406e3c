"""The command before a release runs as it is written, with its service's data."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agent.decide.model import LocalTask
from agent.decide.volumes import image_mounts
from cluster.deployments.before import definition_before
from cluster.records import Service, TaskDefinition, task_of
from cluster.records.definitions import EXCLUSIVE, PINNED, YES
from cluster.records.pins import BORROWS_FROM, COMPOSE_PROJECT, REPLACES, anonymous_name, pinned_volumes
from cluster.state import ClusterState
from cluster.syntax.commands import words_without_shell
from tests.agent.world import CLUSTER
from tests.support.api.projects import definition


@pytest.mark.parametrize(
    "line",
    [
        "a && b",
        "a&&b",
        "a; b",
        "a ; b",
        "a || b",
        "a | b",
        "a &",
        "a > f",
        "a <f",
        "a 2>&1",
        "a\nb",
        "a $(b)",
        "a `b`",
    ],
)
def test_a_command_that_needs_a_shell_is_refused(line):
    with pytest.raises(ValueError, match="without a shell"):
        words_without_shell(line)


@pytest.mark.parametrize(
    "line",
    ["sh -c 'a && b'", 'a "b; \\" | c"', "a \\;", "a --url=db://h?x=1&y=2;z", "a\n  --b\n", "a --if=x>1"],
)
def test_quoted_operators_and_those_within_a_word_are_data(line):
    assert words_without_shell(line)


def job_of(params, project=""):
    service = Service(service_name="shop-web", task_definition="shop-web:1", project=project)
    job = definition_before(ClusterState(), CLUSTER, service, params, ["migrate", "up"])
    return TaskDefinition.from_map({**job, "revision": 1})


def with_volume(name, labels, family="shop-web"):
    docker = {"scope": "shared", "autoprovision": True, "labels": labels}
    params = definition(family, ("web", [], {}))
    params["containerDefinitions"][0]["mountPoints"] = [{"sourceVolume": name, "containerPath": "/d"}]
    return params | {"volumes": [{"name": name, "dockerVolumeConfiguration": docker}]}


def test_an_anonymous_volume_is_shared_with_the_command_and_stays_its_services():
    labels = {PINNED: EXCLUSIVE, REPLACES: "web--d", COMPOSE_PROJECT: "shop"}
    [volume] = pinned_volumes(job_of(with_volume("shop_d", labels)))
    assert (volume.family, volume.exclusive, volume.writes) == ("shop-web", False, True)
    [foreign] = pinned_volumes(job_of(with_volume("other_d", labels)))
    assert foreign.family == "shop-web-before"


def test_a_volume_that_is_labelled_exclusive_is_neither_shared_nor_left_out():
    with pytest.raises(ValueError, match="one task at a time"):
        job_of(with_volume("data", {PINNED: EXCLUSIVE}))


def test_the_command_has_the_volumes_from_other_containers():
    params = definition(
        "shop-web", ("web", [], {"volumesFrom": [{"sourceContainer": "db"}]}), ("db", ["/d"], {})
    )
    assert [mount.container_path for mount in job_of(params).container_definitions[0].mount_points] == ["/d"]


@pytest.mark.parametrize(
    ("entry_point", "is_kept"),
    [
        (["sh", "-c", "serve"], False),
        (["sh", "-c"], False),
        (["/bin/bash", "-ec", 'exec "$@"', "-"], True),
        (["/start", "-c", "x"], True),
    ],
)
def test_an_entry_point_that_would_drop_the_command_is_replaced(entry_point, is_kept):
    [container] = job_of(
        definition("shop-web", ("web", [], {"entryPoint": entry_point}))
    ).container_definitions
    assert list(container.argv) == [*(entry_point if is_kept else ()), "migrate", "up"]


def test_a_tenants_label_reaches_only_the_volumes_that_its_definition_names():
    own = anonymous_name("shop", "web", "/own")
    params = with_volume(own, {PINNED: YES})
    params["containerDefinitions"][0]["dockerLabels"] = {BORROWS_FROM: "shop"}
    record = TaskDefinition.from_map({**params, "revision": 1})
    local = LocalTask(id="a" * 32, revision=1, task=task_of(record, created_at=0), definition=record)
    confined = replace(local, task=replace(local.task, confined=True))
    [container], paths = record.container_definitions, ["/own", "/theirs"]
    assert list(image_mounts(local, container, paths).values()) == ["/own", "/theirs"]
    assert list(image_mounts(confined, container, paths).values()) == ["/own"]
