"""What `synod apply` makes of files: every form is read, and whatever is wrong is named by its place."""

from __future__ import annotations

import json
import random
import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from api.apply.difference import changes
from api.compose.compose import Project
from api.compose.compose_values import shell_words
from api.files.json_text import InputInvalid
from api.files.read import DEPTH_MAX, VALUES_MAX, read
from synod.apply.files import Described, describe, together
from synod.apply.plan import PlanInvalid, There, lost_volumes, needed, plan

CONTAINER = {"name": "web", "image": "nginx:1.27", "memory": 128}
PASTED: dict[str, Any] = {
    "taskDefinition": {
        "taskDefinitionArn": "arn:aws:ecs:eu-west-1:111122223333:task-definition/web:12",
        "containerDefinitions": [
            {**CONTAINER, "cpu": 0, "essential": True, "secrets": None, "environment": [], "portMappings": []}
        ],
        "family": "web",
        "taskRoleArn": None,
        "revision": 12,
        "status": "ACTIVE",
        "requiresAttributes": [{"name": "com.amazonaws.ecs.capability.docker-remote-api.1.18"}],
        "registeredAt": "2024-05-02T10:11:12+02:00",
    },
    "tags": [],
}


def _of(given: Any, **files: str) -> Described:
    data = (
        given if isinstance(given, bytes) else given.encode() if isinstance(given, str) else json.dumps(given)
    )
    data = data if isinstance(data, bytes) else data.encode()
    project = Project(
        "/srv/shop", {}, lambda path: files.get(path.removeprefix("/srv/shop/").replace(".", "_"))
    )
    return describe(data, "FILE", project)


def _there(described: Described, revision: int = 3, **service: Any) -> There:
    """The API's answers where exactly the definitions of these files are there."""
    answers: dict[str, Any] = dict.fromkeys(needed(described))
    for one in described.definitions:
        arn = f"arn:aws:ecs:us-east-1:123456789012:task-definition/{one.family}:{revision}"
        answers[one.family] = {"taskDefinition": {**one.params, "taskDefinitionArn": arn}, "tags": []}
    return There(answers, {(s.cluster, s.name): service or None for s in described.services})


def test_every_encoding_and_line_end_gives_the_same() -> None:
    text = json.dumps(PASTED, indent=4, ensure_ascii=False).replace("nginx", "größe")
    wanted = _of(text).definitions
    assert wanted[0].params["containerDefinitions"][0]["image"] == "größe:1.27"
    assert wanted[0].revision == 12
    for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "utf-32"):
        assert _of(text.replace("\n", "\r\n").encode(encoding)).definitions == wanted
    for edited in (
        f"```json\n{text}\n```",
        f"// mine\n{text}",
        text.replace("\n", "\n\t"),
        text[:-2] + ",\n}",
    ):
        assert _of(edited).definitions == wanted


def test_yaml_means_what_was_written() -> None:
    text = "a: &a {x: 1.10, y: 22:22}\nb: {<<: *a, y: no}\nc: 0123\nd: ~\ne: 'null'\n"
    assert read(text.encode(), "FILE") == [
        {"a": {"x": "1.10", "y": "22:22"}, "b": {"x": "1.10", "y": "no"}, "c": "0123", "d": None, "e": "null"}
    ]
    bomb = "a0: &a0 [x, x]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 40))
    for wrong, said in (
        (bomb, f"more than {VALUES_MAX} values"),
        ("[" * 100_000, "nested too deeply"),
        ("a: " + "[" * (DEPTH_MAX + 1), "nested too deeply"),
        ("a: &a [*a]", "FILE:1:8: the anchor &a is not defined above"),
        ("a: 1\nb: 2\na: 3", "FILE:3:1: 'a' appears twice"),
        ("a:\n\tb: 1", "FILE:2:1: the line begins with a tab"),
        ("a:\u00a0b\nc: d", "FILE:2:2: there is a no-break space"),
        ("a: !Ref b", "the tag !Ref is not supported"),
        ('{"a": 1, "a": 2}', "'a' appears twice"),
        ('{"a": "b', "FILE:1:7"),
        ("a: \x1b[31m", "invalid character"),
        ("", "it is empty"),
    ):
        with pytest.raises(InputInvalid) as raised:
            read(wrong.encode(), "FILE")
        assert said in str(raised.value)
    with pytest.raises(InputInvalid, match="byte 3 is not UTF-8 text: save the file as UTF-8"):
        read("a: ü".encode("cp1252"), "FILE")


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (
            {"family": "w", "containerDefinitions": [{**CONTAINER, "memroy": 1}]},
            "memroy: unknown field; did you mean memory",
        ),
        (
            {"family": "w", "containerDefinitions": [{**CONTAINER, "memory": "lots"}]},
            "[0].memory: expected a whole number",
        ),
        ({"family": "w", "containerDefinitions": [{"name": "a", "memory": 1}]}, "[0]: image is missing"),
        ({"family": "w", "containerDefinitions": [{"name": "a", "image": "b"}]}, "[0]: memory is missing"),
        ({"family": "w", "containerDefinitions": []}, "1 to 10 containers"),
        ({"family": "a b", "containerDefinitions": [CONTAINER]}, "family 'a b' is not"),
        ({"Resources": {}}, "or a docker-compose.yml (services), got a mapping with Resources"),
        ({"services": {"web": {"build": "."}}}, "services.web.image is missing: images are not built here"),
        (
            {"services": {"web": {"image": "a", "prots": []}}},
            "services.web.prots: unknown field; did you mean ports",
        ),
        ({"services": {"web": {"image": "a:${TAG:?say which}"}}}, "the variable TAG is not set: say which"),
        ({"services": {"web": {"image": "a", "depends_on": ["db"]}}}, "there is no service 'db'"),
        (
            {"services": {"web": {"image": "a", "volumes": ["data:/data"]}}},
            "'data' is not defined in the top-level volumes",
        ),
        (
            {"services": {"web": {"image": "a", "ports": ["80:x"]}}},
            "services.web.ports[0]: expected a port such as",
        ),
        ([PASTED, PASTED], "the task definition web is defined twice"),
    ],
)
def test_what_is_wrong_is_named(given: Any, said: str) -> None:
    with pytest.raises(InputInvalid) as raised:
        together([_of(given)], None)
    assert str(raised.value).startswith("FILE: ") and said in str(raised.value)


COMPOSE = """
services:
  web:
    image: nginx:${TAG:-1.10}
    ports: ["8080:80", "127.0.0.1:53:53/udp"]
    depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
    environment: {DEBUG: no, TOKEN: }
    env_file: web.env
    deploy: {resources: {limits: {cpus: "0.5", memory: 1g}}}
  migrate: {image: shop, command: sh -c "echo 'a b'"}
  db:
    image: postgres
    volumes: ["data:/var/lib/postgresql/data", "./conf:/etc/conf:ro"]
    healthcheck: {test: pg_isready, interval: 1m30s, timeout: 1s}
  worker: {image: shop, deploy: {replicas: 3}, depends_on: [db], pid: host}
volumes: {data: }
"""


def test_a_compose_file() -> None:
    described = _of(COMPOSE, web_env="LEVEL='1 # 2'\nDEBUG=yes\n", _env="TOKEN=t\n")
    whole, worker = described.definitions
    web, migrate, db = whole.params["containerDefinitions"]
    assert (whole.family, web["image"], web["cpu"], web["memory"]) == ("shop-web", "nginx:1.10", 512, 1024)
    assert web["portMappings"] == [
        {"containerPort": 80, "hostPort": 8080, "protocol": "tcp"},
        {"containerPort": 53, "hostPort": 53, "protocol": "udp"},
    ]
    assert {each["name"]: each["value"] for each in web["environment"]} == {
        "LEVEL": "1 # 2",
        "DEBUG": "no",
        "TOKEN": "t",
    }
    assert [(each["containerName"], each["condition"]) for each in web["dependsOn"]] == [
        ("db", "HEALTHY"),
        ("migrate", "SUCCESS"),
    ]
    assert web["links"] == ["db"]
    assert (migrate["command"], migrate["essential"]) == (["sh", "-c", "echo 'a b'"], False)
    assert db["healthCheck"] == {"command": ["CMD-SHELL", "pg_isready"], "interval": 90, "timeout": 2}
    assert [each["name"] for each in whole.params["volumes"]] == ["shop_data", "srv-shop-conf"]
    assert whole.params["volumes"][1]["host"] == {"sourcePath": "/srv/shop/conf"}
    assert "dependsOn" not in worker.params["containerDefinitions"][0]
    assert [service.params.get("desiredCount") for service in described.services] == [None, 3]
    for said in (
        "worker and db run in separate tasks",
        "services.worker.pid",
        "not on 127.0.0.1",
        "timeout: set to 2 s",
    ):
        assert any(said in note for note in described.notes), said


MACHINE = """
name: lab
services:
  web:
    image: nginx
    tmpfs: [/run, "/cache:size=128m,noexec"]
    devices: [/dev/fuse, "/dev/sda:/dev/disk:r", vendor.com/gpu=0]
    gpus: all
    secrets: [token, {source: key, target: /etc/key}, typed]
    configs: [conf]
    volumes: [{type: tmpfs, target: /scratch, tmpfs: {size: 1048576, mode: 0o1777}}]
  trains:
    image: nginx
    deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]}}}
secrets:
  token: {file: ./token.txt}
  key: {file: /srv/key}
  typed: {environment: TYPED}
configs:
  conf: {file: conf}
"""


def test_what_a_compose_file_wants_of_the_machine() -> None:
    described = _of(MACHINE)
    web, trains = (each.params["containerDefinitions"][0] for each in described.definitions)
    assert web["linuxParameters"] == {
        "tmpfs": [
            {"containerPath": "/run", "size": 64},
            {"containerPath": "/cache", "size": 128, "mountOptions": ["noexec"]},
            {"containerPath": "/scratch", "size": 1, "mountOptions": ["mode=1777"]},
        ],
        "devices": [
            {"hostPath": "/dev/fuse", "containerPath": "/dev/fuse"},
            {"hostPath": "/dev/sda", "containerPath": "/dev/disk", "permissions": ["read"]},
        ],
    }
    assert web["resourceRequirements"] == [{"type": "GPU", "value": "ALL"}]
    assert trains["resourceRequirements"] == [{"type": "GPU", "value": "2"}]
    sources = {
        each["name"]: each["host"]["sourcePath"] for each in described.definitions[0].params["volumes"]
    }
    assert [(sources[each["sourceVolume"]], each["containerPath"]) for each in web["mountPoints"]] == [
        ("/srv/shop/token.txt", "/run/secrets/token"),
        ("/srv/key", "/etc/key"),
        ("/srv/shop/conf", "/conf"),
    ]
    assert all(each["readOnly"] for each in web["mountPoints"])
    for said in ("vendor.com/gpu=0' is not a path", "/run gets 64 MiB", "typed is not a file"):
        assert any(said in note for note in described.notes), (said, described.notes)


def _spoilt(value: Any) -> Iterator[Any]:
    """Yield a value with each of its parts in turn replaced by something else."""
    yield from (
        "",
        "x",
        True,
        None,
        [],
        {},
        [None],
        ["x"],
        [[]],
        [{}],
        {"x": None},
        {"x": []},
        {"x": {"x": "x"}},
    )
    places = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, inner in places:
        for each in _spoilt(inner):
            copy = value.copy()
            copy[key] = each
            yield copy


def test_no_value_in_a_wrong_place_is_more_than_an_error() -> None:
    [compose] = read(COMPOSE.encode(), "FILE")
    compose["services"]["web"] |= {
        "links": ["db:base"],
        "volumes_from": ["db:ro"],
        "networks": ["back"],
        "logging": {"driver": "x", "options": {"a": "b"}},
        "ulimits": {"nofile": {"soft": "1", "hard": "2"}},
        "extra_hosts": ["a:1.2.3.4"],
        "sysctls": {"a": "b"},
        "cap_add": ["ALL"],
        "labels": ["a=b"],
    }
    compose["services"]["web"]["deploy"]["update_config"] = {"order": "start-first"}
    compose["services"]["worker"]["profiles"] = ["x"]
    compose["volumes"]["data"] = {
        "driver": "local",
        "driver_opts": {"a": "b"},
        "external": "true",
        "name": "n",
    }
    service: dict[str, Any] = {
        "serviceName": "web",
        "taskDefinition": "web",
        "deployments": [{"status": "PRIMARY"}],
        "cluster": "c",
    }
    service["placementConstraints"] = [{"type": "memberOf", "expression": "attribute:a == b"}]
    described = 0
    [machine] = read(MACHINE.encode(), "FILE")
    for good in (compose, machine, PASTED, {"services": [service]}):
        for given in _spoilt(good):
            try:
                described += bool(_of(given, web_env="").definitions)
            except InputInvalid as error:
                assert str(error).startswith("FILE: ")
    assert described > 100


def test_a_second_plan_is_empty_and_a_first_one_says_what_differs() -> None:
    described = together([_of(PASTED)], None)
    assert [step.action for step in plan(described, _there(described))] == ["keep"]
    other = _of(json.dumps(PASTED).replace("1.27", "1.28"))
    [step] = plan(other, _there(described))
    assert [str(change) for change in step.changes] == [
        "containerDefinitions[web].image: nginx:1.27 -> nginx:1.28"
    ]
    assert [*changes({"maxSwap": None}, {"maxSwap": 0})], "no swap at all is not the usual swap"


def test_a_service_follows_the_definition_it_was_copied_with() -> None:
    service = {"serviceName": "web", "taskDefinition": PASTED["taskDefinition"]["taskDefinitionArn"]}
    described = together([_of(PASTED), _of(service)], "prod")
    _, create = plan(described, _there(described))
    [(operation, params)] = create.calls
    assert (operation, params["cluster"], params["taskDefinition"]) == ("CreateService", "prod", "web:3")

    now: dict[str, Any] = {
        "serviceName": "web",
        "status": "ACTIVE",
        "taskDefinition": "x/web:2",
        "desiredCount": 7,
        "launchType": "EC2",
        "serviceArn": "a",
    }
    _, update = plan(described, _there(described, **now))
    assert update.calls == (
        ("UpdateService", {"cluster": "prod", "service": "web", "taskDefinition": "web:3"}),
    ), "how many tasks there are is left as it is"
    for more, said in (
        ({"taskDefinition": "web", "launchType": "EXTERNAL"}, "launchType: EC2 -> EXTERNAL: that cannot be"),
        ({"taskDefinition": "no:1"}, "there is no task definition no:1"),
    ):
        wrong = _of({**service, **more})
        answers = {**dict.fromkeys(needed(wrong)), **_there(_of(PASTED)).definitions}
        with pytest.raises(PlanInvalid, match=said):
            plan(wrong, There(answers, {("default", "web"): now}))


@pytest.mark.parametrize(("folder", "name"), [("/srv/магазин", ""), ("/srv/shop", "name: 商店")])
def test_projects_without_a_usable_name_do_not_share_one(folder: str, name: str) -> None:
    data = f"{name}\nservices:\n  web:\n    image: nginx\n".encode()
    with pytest.raises(InputInvalid, match="needs a `name:`"):
        describe(data, "FILE", Project(folder, {}, lambda _: None))


WEB = "services:\n  web:\n    image: i\n    "
PAST_LIMITS = {
    "aliases": (f"x-a: &a {'x' * 200_000}\n{WEB}command: [{'*a,' * 20_000}]", "aliases expanded.* 4 MiB"),
    "aliases of aliases": (f"x-a: &a [{'x' * 200_000}]\nx-b: &b [*a, *a]\nx-c: [{'*b,' * 20}]", "4 MiB"),
    "names": ("{" + "".join(f'"k{n}":1,' for n in range(80_000)) + '"k79999":1}', "'k79999' appears twice"),
    "depth": ('{"services":{"x-a":' + "[" * 700 + "]" * 700 + "}}", "nested too deeply"),
    "variables": (f"{WEB}command: [{'$BIG,' * 20_000}]", r"command\[\d+\]: variables .* 4 MiB"),
    "env_file": (f"{WEB}env_file: [{'.env,' * 20_000}]", "env_file: variables .* 4 MiB"),
    "size": (f"{WEB}mem_limit: {'9' * 400}m", "memory: expected a size"),
    "time": (f"{WEB}stop_grace_period: {'9' * 400}s", "stop_grace_period: expected a time"),
}


@pytest.mark.parametrize("name", PAST_LIMITS)
def test_a_small_file_that_stands_for_too_much_is_refused(name: str) -> None:
    given, said = PAST_LIMITS[name]
    with pytest.raises(InputInvalid, match=said):
        _of(given, _env=f"BIG={'x' * 200_000}")


DB, APP = "db: {image: pg, volumes: ['d:/d']}", "app: {image: a}"
TIED = "app: {image: a, depends_on: [db]}"
BOUND = DB.replace("d:/d", "./d:/d")
SCALE, REMOVE = "`synod service scale shop-%s 0 --wait`", "`synod service rm shop-%s --force --wait`"


@pytest.mark.parametrize(
    ("before", "after", "old", "said"),
    [
        ([DB], [TIED, DB], {}, "shop-app takes over container db .* volume shop_d: run " + SCALE % "db"),
        ([DB], [TIED, DB], {"desiredCount": 0, "runningCount": 1}, SCALE % "db"),
        ([DB], [TIED, DB], {"desiredCount": 0}, ""),
        ([DB], [TIED, DB], {"desiredCount": 0, "schedulingStrategy": "DAEMON"}, REMOVE % "db"),
        ([DB], [TIED, DB], {"desiredCount": 0, "status": "DRAINING"}, "when it is gone"),
        ([DB], [DB, TIED], {}, ""),
        ([TIED, DB], [APP, DB], {}, REMOVE % "app"),
        ([TIED, DB], [APP, DB.replace("pg", "pg:2")], {"desiredCount": 0}, REMOVE % "app"),
        ([TIED, DB], [APP, DB], {"status": "INACTIVE"}, ""),
        ([TIED, DB], [DB], {}, SCALE % "app"),
        ([TIED, DB], [DB, TIED], {}, SCALE % "app"),
        ([DB, TIED], [DB, APP], {}, ""),
        ([TIED, BOUND], [APP, BOUND], {}, "write to /srv/shop/d"),
        ([TIED, DB.replace("/d", "/d:ro")], [APP, DB.replace("/d", "/d:ro")], {}, ""),
        ([DB], [DB.replace("db", "renamed")], {}, SCALE % "db"),
        ([DB], [DB.replace("db", "renamed").replace("pg", "pg:2")], {}, SCALE % "db"),
        ([DB], [DB, "more: {image: pg, scale: 2, volumes: ['d:/d']}"], {}, ""),
        ([DB], ["backup: {image: tar, volumes: ['d:/d']}"], {}, ""),
    ],
)
def test_an_edit_never_runs_a_container_twice_on_its_data(
    before: list[str], after: list[str], old: dict[str, Any], said: str
) -> None:
    was, now = (_of(f"volumes: {{d: {{}}}}\nservices: {{{', '.join(each)}}}") for each in (before, after))
    [first] = was.definitions
    key = ("default", first.family)
    service = {"serviceName": first.family, "taskDefinition": f"{first.family}:1", "status": "ACTIVE"}
    services = {**_there(now).services, key: {**service, "desiredCount": 1, **old}}
    there = There(dict.fromkeys(needed(now)), services, {key: [first.params]})
    if said:
        with pytest.raises(PlanInvalid, match=said):
            plan(now, there)
    else:
        assert plan(now, there)


def test_an_anonymous_volume_that_may_start_empty_is_named() -> None:
    each_its_own, pinned = _of(f"{WEB}volumes: [/d]\n    scale: 2"), _of(f"{WEB}volumes: [/d]")
    service: dict[str, Any] = {"taskDefinition": f"{pinned.definitions[0].family}:3"}
    [note] = lost_volumes(pinned, _there(each_its_own, runningCount=0, **service))
    assert "or empty" in note
    assert not list(lost_volumes(pinned, _there(each_its_own, runningCount=1, **service)))
    assert not list(lost_volumes(pinned, _there(pinned, runningCount=0, **service)))


@pytest.mark.parametrize("words", [["echo", *["word"] * 40_000], ["x" * 900_000]])
def test_a_long_command_may_be_one_string(words: list[str]) -> None:
    [definition] = _of(f"{WEB}command: {' '.join(words)}").definitions
    assert definition.params["containerDefinitions"][0]["command"] == words


def test_a_command_is_split_as_shlex_splits_it() -> None:
    def split(how: Any, command: str) -> list[str] | None:
        try:
            return list(how(command))
        except ValueError:
            return None

    rng = random.Random(0)
    for _ in range(20_000):
        command = "".join(rng.choices("a \t\n\r\f'\"\\#$é", k=rng.randrange(10)))
        assert split(shell_words, command) == split(shlex.split, command), command


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ("deploy: {update_config: {paralelism: 1}}", "paralelism: unknown field; did you mean parallelism?"),
        ("deploy: {update_config: {order: start-frist}}", "order: expected stop-first or start-first"),
        ("deploy: {mode: globl}", "deploy.mode: expected replicated or global"),
        ("deploy: {replica: 2}", "did you mean replicas?"),
        ("deploy: {resources: {limit: {memory: 1g}}}", "did you mean limits?"),
        ("depends_on: {db: {conditon: service_healthy}}", "depends_on.db.conditon: unknown field"),
        ("volumes: [{type: bind, source: /a, target: /a, readonly: true}]", "did you mean read_only?"),
        ("ports: [{target: 80, publish: 8080}]", "ports[0].publish: unknown field"),
    ],
)
def test_a_typo_in_a_nested_field_is_refused(fields, said):
    with pytest.raises(InputInvalid, match=re.escape(said)):
        _of(f"services: {{db: {{image: db}}, web: {{image: web, {fields}}}}}")


def test_nested_fields_without_effect_are_named():
    deploy = {
        "update_config": {"order": "start-first", "parallelism": 1, "failure_action": "rollback", "x-own": 1},
        "restart_policy": {"condition": "none"},
    }
    notes = _of({"services": {"web": {"image": "web", "mem_limit": "1g", "deploy": deploy}}}).notes
    usual = {"mode": "", "restart_policy": {"condition": "unless-stopped"}}
    assert not _of({"services": {"web": {"image": "web", "mem_limit": "1g", "deploy": usual}}}).notes
    ignored = ("update_config.parallelism", "update_config.failure_action", "restart_policy.condition: none")
    assert [note.partition("web.deploy.")[2] for note in notes] == [
        f"{name} is not supported, and is ignored" for name in ignored
    ]


def test_a_count_of_minus_one_means_all_gpus():
    one, other = (_of(f"services: {{web: {{image: web, gpus: {it}}}}}") for it in ("[{count: -1}]", "all"))
    assert one.definitions == other.definitions
