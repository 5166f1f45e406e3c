"""The command before a release runs as it is written, with its service's data."""

import shlex
import subprocess
from dataclasses import replace

import pytest

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit, image_mounts
from cluster.deployments.before import definition_before, notes_on
from cluster.records import Service, TaskDefinition, task_of
from cluster.records.definitions import EXCLUSIVE, PINNED, YES
from cluster.records.pins import BORROWS_FROM, COMPOSE_PROJECT, REPLACES, anonymous_name, pinned_volumes
from cluster.state import ClusterState
from cluster.syntax.commands import check_words, words_without_shell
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
        "touch /d/a;false",
        "psql db<schema.sql",
        "a -Fc|gzip",
        "a --b=1; c",
        "a --b=1&&c",
        "a\n  --b\nc",
    ],
)
def test_a_command_that_needs_a_shell_is_refused(line):
    with pytest.raises(ValueError, match="without a shell"):
        words_without_shell(line)


@pytest.mark.parametrize(
    "line",
    [
        "sh -c 'a && b'",
        'a "b; \\" | c"',
        "a \\;",
        "a --url=db://h?x=1&y=2;z",
        "a\n  --b\n",
        "a --if=x>1",
        "mysqldump -pa&b;c shop",
        "mysqldump\n  --quick\n  shop",
        "psql -F '|' -c 'VACUUM;' db://u:a&b@h",
        "sqlite3 db 'VACUUM;' 'ANALYZE;'",
        "find . -exec rm {} ';' -print",
        "sh -c 'a \\\n b'",
    ],
)
def test_quoted_operators_and_those_within_a_value_are_data(line):
    assert words_without_shell(line) == shlex.split(line)
    check_words(shlex.split(line))


def test_a_backslash_continues_a_line():
    assert words_without_shell('a \\\n  b\\\nc "d\\\ne" "f\\\\\ng"') == ["a", "bc", "de", "f\\\ng"]


@pytest.mark.parametrize(
    "line", ["a -x && b", "a || b", "a; b", "a -x; b", "a ; b", "a | b", "a <f", "a 2>&1"]
)
def test_operators_are_refused_in_a_command_that_was_stored_as_words(line):
    with pytest.raises(ValueError, match="without a shell"):
        job_of(definition("shop-web", ("web", [], {})), command=shlex.split(line), is_stored=True)


def job_of(params, project="", command=("migrate", "up"), **options):
    service = Service(service_name="shop-web", task_definition="shop-web:1", project=project)
    job = definition_before(ClusterState(), CLUSTER, service, params, command, **options)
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


def argv_after(entry_point, command):
    params = definition("shop-web", ("web", [], {"entryPoint": shlex.split(entry_point)}))
    return job_of(params, command=command).container_definitions[0].argv


@pytest.mark.parametrize(
    ("entry_point", "output"),
    [
        ("sh -c", ""),
        ("sh -c serve", ""),
        ("sh -e -c", ""),
        ("bash -o pipefail -c", ""),
        ("bash -euo pipefail -c -- serve", ""),
        ("bash --noprofile -l -c serve", ""),
        ("env -- sh -c", ""),
        ("""sh -c "echo x | awk '{print $1}'" """, ""),
        ("""sh -c 'say() { echo "$@"; }; say \\$1 # $2'""", ""),
        ("""/bin/bash -ec 'echo set; exec "$@"' -""", "set\n"),
        ("""sh -c 'echo "it'"'"'s"; exec "$0" "${@}"'""", "it's\n"),
        ("sh -c 'echo set; $1 $2 $3' name", "set\n"),
        ("env -u c", ""),
    ],
)
def test_no_entry_point_drops_the_command(entry_point, output):
    argv = argv_after(entry_point, ["echo", "migrate", "up"])
    assert subprocess.run(argv, capture_output=True, text=True, check=True).stdout == f"{output}migrate up\n"


def test_a_single_word_is_the_script_of_a_shell_that_has_none():
    assert list(argv_after("sh -c", ["a && b"])) == ["sh", "-c", "a && b"]


@pytest.mark.parametrize("entry_point", ["""sh -c 'exec "$@"'""", "sh -c 'serve $1' -", "su app -c"])
def test_an_entry_point_that_would_run_a_part_of_the_command_is_refused(entry_point):
    with pytest.raises(ValueError, match="drop"):
        argv_after(entry_point, ["migrate", "up"])


def test_a_note_names_each_tasks_own_data_also_that_of_other_containers():
    params = definition(
        "shop-web", ("web", [], {"volumesFrom": [{"sourceContainer": "db"}]}), ("db", ["/d"], {})
    )
    service = Service(service_name="shop-web", task_definition="shop-web:1")

    def notes(**volume):
        given = params | {"volumes": [{"name": "d", **volume}]}
        job = definition_before(ClusterState(), CLUSTER, service, given, ["migrate"])
        return "".join(notes_on(ClusterState(), CLUSTER, service, job))

    assert "its own /d" in notes() and "its own /d" in notes(dockerVolumeConfiguration={"scope": "task"})
    assert not notes(host={"sourcePath": "/d"}) and not notes(dockerVolumeConfiguration={"scope": "shared"})


def test_a_tenants_label_reaches_only_the_volumes_that_its_definition_names_or_a_scheduler_grants():
    own = anonymous_name("shop", "web", "/own")
    params = with_volume(own, {PINNED: YES})
    params["containerDefinitions"][0]["dockerLabels"] = {BORROWS_FROM: "shop"}
    record = TaskDefinition.from_map({**params, "revision": 1})
    local = LocalTask(id="a" * 32, revision=1, task=task_of(record, created_at=0), definition=record)
    confined = replace(local, task=replace(local.task, confined=True))
    [container], paths = record.container_definitions, ["/own", "/theirs"]
    assert list(image_mounts(local, container, paths).values()) == ["/own", "/theirs"]
    assert list(image_mounts(confined, container, ["/own"]).values()) == ["/own"]
    with pytest.raises(Unfit, match="/theirs"):
        image_mounts(confined, container, paths)
    granted = replace(confined, task=replace(confined.task, borrows_from="shop"))
    assert list(image_mounts(granted, container, paths).values()) == paths
