"""What `synod apply` makes of files: every form is read, and whatever is wrong is named by its place."""

import json
import random
import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from synod.apply.difference import Change, changes, without_secrets
from synod.apply.files import Described, describe, together
from synod.apply.plan import PlanInvalid, There, needed, plan
from synod.cli.compose import projects_in
from synod.compose.load import Source
from synod.compose.project import ProjectSpec
from synod.files.json_text import InputInvalid
from synod.files.read import DEPTH_MAX, VALUES_MAX, read
from synod.jobs.words import shell_words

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


def _of(given: Any, path: str = "/srv/shop/compose.yaml") -> Described:
    text = given if isinstance(given, bytes | str) else json.dumps(given)
    return describe(text if isinstance(text, bytes) else text.encode(), "FILE", path)


def _projects(*described: Described, name: str = "", dotenv: str = "") -> list[ProjectSpec]:
    source = Source(read=lambda path: dotenv.encode() if path.endswith(".env") else None, name=name)
    return [it.spec for it in projects_in(together(list(described), None).compose, source, processes=False)]


def _there(described: Described, revision: int = 3, **service: Any) -> There:
    """The API's answers where exactly the definitions of these files are there."""
    answers: dict[str, Any] = dict.fromkeys(needed(described))
    for one in described.definitions:
        arn = f"arn:aws:ecs:us-east-1:123456789012:task-definition/{one.family}:{revision}"
        answers[one.family] = {"taskDefinition": {**one.params, "taskDefinitionArn": arn}, "tags": []}
    return There(answers, {(s.cluster, s.name): service or None for s in described.services})


def test_a_file_reads_the_same_however_it_was_saved() -> None:
    text = json.dumps(PASTED, indent=4, ensure_ascii=False).replace("nginx", "größe")
    wanted = _of(text).definitions
    assert wanted[0].params["containerDefinitions"][0]["image"] == "größe:1.27"
    assert wanted[0].revision == 12
    assert _of(text.replace("\n", "\r\n").encode("utf-8-sig")).definitions == wanted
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
        (
            {"services": {"web": {"image": "a", "prots": []}}},
            "services.web.prots: unknown field; did you mean ports",
        ),
        ({"services": {"web": {"image": "a:${TAG:?say which}"}}}, "the variable TAG is not set: say which"),
        ({"services": {"web": {"image": "a", "depends_on": ["db"]}}}, "there is no service 'db'"),
        (
            {"services": {"web": {"image": "a", "volumes": ["data:/data"]}}},
            "there is no volume 'data'",
        ),
        (
            {"services": {"web": {"image": "a", "ports": ["80:x"]}}},
            "services.web.ports[0]: expected ports up to 65535",
        ),
        ({"service": {"web": {"image": "a"}}}, "service: unknown field; did you mean services?"),
        ({"version": "3", "Servces": {"web": {}}}, "Servces: unknown field; did you mean services?"),
        ({"web": {"image": "a"}}, "a Compose file has its services under `services:`"),
        ([PASTED, PASTED], "the task definition web is defined twice"),
    ],
)
def test_what_is_wrong_is_named(given: Any, said: str) -> None:
    with pytest.raises(InputInvalid) as raised:
        _projects(_of(given))
    assert str(raised.value).startswith("FILE: ") and said in str(raised.value)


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
    service: dict[str, Any] = {
        "serviceName": "web",
        "taskDefinition": "web",
        "deployments": [{"status": "PRIMARY"}],
        "cluster": "c",
    }
    service["placementConstraints"] = [{"type": "memberOf", "expression": "attribute:a == b"}]
    described = 0
    for good in ({"name": "shop", "services": {"web": {"image": "i"}}}, PASTED, {"services": [service]}):
        for given in _spoilt(good):
            try:
                described += bool(_projects(one := _of(given)) or one.definitions)
            except InputInvalid as error:
                assert str(error).startswith("FILE: ")
    assert described > 50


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
        _projects(_of(data, f"{folder}/compose.yaml"))


WEB = "services:\n  web:\n    image: i\n    "
PAST_LIMITS = {
    "aliases": (f"x-a: &a {'x' * 200_000}\n{WEB}command: [{'*a,' * 20_000}]", "aliases expanded.* 4 MiB"),
    "aliases of aliases": (f"x-a: &a [{'x' * 200_000}]\nx-b: &b [*a, *a]\nx-c: [{'*b,' * 20}]", "4 MiB"),
    "names": ("{" + "".join(f'"k{n}":1,' for n in range(80_000)) + '"k79999":1}', "'k79999' appears twice"),
    "depth": ('{"services":{"x-a":' + "[" * 700 + "]" * 700 + "}}", "nested too deeply"),
    "variables": (f"{WEB}command: [{'$BIG,' * 20_000}]", r"command\[\d+\]: variables .* 4 MiB"),
    "size": (f"{WEB}mem_limit: {'9' * 400}m", "mem_limit: expected a size"),
    "time": (f"{WEB}stop_grace_period: {'9' * 400}s", "stop_grace_period: expected a time"),
}


@pytest.mark.parametrize("name", PAST_LIMITS)
def test_a_small_file_that_stands_for_too_much_is_refused(name: str) -> None:
    given, said = PAST_LIMITS[name]
    with pytest.raises(InputInvalid, match=said):
        _projects(_of(given), dotenv=f"BIG={'x' * 200_000}")


@pytest.mark.slow
@pytest.mark.parametrize("words", [["echo", *["word"] * 40_000], ["x" * 900_000]])
def test_a_long_command_may_be_one_string(words: list[str]) -> None:
    [project] = _projects(_of(f"{WEB}command: {' '.join(words)}"))
    assert project.members[0].definition["containerDefinitions"][0]["command"] == words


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
        ("deploy: {update_config: {order: start-frist}}", "order: expected one of start-first, stop-first"),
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
        _projects(_of(f"services: {{db: {{image: db}}, web: {{image: web, {fields}}}}}"))


def test_a_count_of_minus_one_means_all_gpus():
    one, other = (
        _projects(_of(f"services: {{web: {{image: web, gpus: {it}}}}}")) for it in ("[{count: -1}]", "all")
    )
    assert one == other


A, B = "services: {a: {image: i}}", "services: {b: {image: i}}"


@pytest.mark.parametrize(
    ("files", "name", "projects"),
    [
        ({"x/compose.yaml": A, "x/prod.yaml": B}, "", {"x": "ab"}),
        ({"x/compose.yaml": A, "x/deploy/prod.yaml": "services: {a: {user: me}}"}, "", {"x": "a"}),
        ({"x/a.yml": A, "y/b.yml": "services: {b: {image: i, depends_on: [a]}}"}, "", {"x": "ab"}),
        ({"x/stack.yml": A, "y/stack.yml": B}, "", {"x": "a", "y": "b"}),
        ({"x/stack.yml": f"name: p\n{A}", "y/stack.yml": B}, "", {"p": "a", "y": "b"}),
        ({"x/compose.yaml": A, "x/prod.yaml": "name: z\nvolumes: !reset {}"}, "", {"z": "a"}),
        ({"x/compose.yaml": A, "y/compose.yaml": B}, "", {"x": "a", "y": "b"}),
        ({"x/compose.yaml": A, "y/compose.yaml": B}, "z", {"z": "ab"}),
        ({"x/1.yaml": f"name: p\n{A}", "x/2.yaml": f"name: q\n{B}"}, "", {"p": "a", "q": "b"}),
        ({"x/all.yaml": f"{A}\n---\nserviceName: other"}, "", {"x": "a"}),
    ],
)
def test_compose_files_are_merged_unless_each_is_a_project(files, name, projects):
    found = _projects(*(_of(text, f"/{path}") for path, text in files.items()), name=name)
    assert {each.name: "".join(member.name for member in each.members) for each in found} == projects


@pytest.mark.parametrize(
    ("files", "given", "former"),
    [
        ([f"name: Old\n{A}"], {"dotenv": "COMPOSE_PROJECT_NAME=new"}, ("old",)),
        ([f"name: old\n{A}"], {"dotenv": "COMPOSE_PROJECT_NAME=new", "name": "new"}, ()),
        ([A], {"dotenv": "COMPOSE_PROJECT_NAME=new"}, ()),
        ([f"name: new\n{A}"], {}, ()),
        ([A, f"name: new\n{B}"], {}, ("shop",)),
    ],
)
def test_a_project_knows_what_the_second_release_called_it(files, given, former):
    [project] = _projects(*map(_of, files), **given)
    assert (project.name, project.former_names) == ("new", former)


def test_a_missing_file_is_named_for_a_config_and_refused_for_a_secret(tmp_path):
    def project(kind, file):
        text = f"services: {{a: {{image: i, {kind}: [x]}}}}\n{kind}: {{x: {{file: {file}}}}}"
        return projects_in(_of(text, f"{tmp_path}/c.yaml").compose, Source(name="p"), processes=False)[0]

    (tmp_path / "here").write_bytes(b"\xff")
    assert project("secrets", "here").spec.secrets == {"x": "/w=="}
    assert (
        f"FILE: configs.x: there is no file {tmp_path}/gone on this machine"
        in project("configs", "gone").notes
    )
    for file, why in {"gone": "cannot read .*gone", ".": "is not a regular file"}.items():
        with pytest.raises(InputInvalid, match=rf"secrets\.x\.file: .*{why}"):
            project("secrets", file)


@pytest.mark.parametrize(
    "command",
    [
        ["redis-server", "--requirepass", "hush"],
        ["sh", "-c", "redis-server --requirepass 'hush' --port 1"],
        ["app", "--api-key=hush", "--no-password --image=app:1@sha256:0"],
        ["sh", "-c", "PGPASSWORD=hush psql pg://ann:hush@db"],
    ],
)
def test_a_secret_in_a_command_is_not_shown(command):
    shown = without_secrets(Change("command", None, command)).after
    assert shown == [word.replace("'", "").replace("hush", "(hidden)") for word in command]
