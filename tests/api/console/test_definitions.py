"""Task definitions with their differences, and a service's earlier deployments."""

import json

import pytest
import trio

from synod.api.console.settings import without_passwords
from tests.support.api.console import console, user


async def register(it, family, **variables):
    container = {
        "name": "c",
        "image": "busybox",
        "memory": 8,
        "command": ["sleep", "9"],
        "environment": [{"name": name, "value": value} for name, value in variables.items()],
    }
    await it.ecs("RegisterTaskDefinition", family=family, containerDefinitions=[container])


def changes(answer):
    return {line["name"]: (line["was"], line["value"]) for line in answer["settings"] if line["changed"]}


async def test_revisions_are_compared_by_name_and_passwords_are_masked(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        await register(it, "app", GONE="1", MODE="a", API_TOKEN="first-secret", SAME="x")
        then = await it.here.journal.revision()
        await register(it, "app", DB="pg://ann:p@ss@db/x", EMPTY="", MODE="b", API_TOKEN="next", SAME="x")
        answer = await it.ask("definition", id="app")
        assert (answer["id"], answer["against"]) == ("app:2", "app:1")
        assert changes(answer) == {
            "environment.DB": (None, "pg://ann:(hidden)@db/x"),
            "environment.EMPTY": (None, ""),
            "environment.MODE": ("a", "b"),
            "environment.API_TOKEN": ("(hidden)", "(hidden)"),
            "environment.GONE": ("1", None),
        }
        assert "first-secret" not in json.dumps(answer)
        back = await it.ask("definition", id="app", revision=1, against="app:2")
        assert changes(back)["environment.MODE"] == ("b", "a")
        assert [row["id"] for row in (await it.ask("definition", id="app", at=then))["revisions"]] == [
            "app:1"
        ]
        assert [row["id"] for row in (await it.ask("definitions"))["families"]] == ["app:2", "f:1"]
        for against in ("app:9", "app:x", ":", "²/\0"):
            assert (await it.ask("definition", id="app", against=against))["__type"] == "NotFound"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("run --db-password=abc --port=1", "run --db-password=(hidden) --port=1"),
        ("redis --requirepass 'a b' --env TOKEN=c", "redis --requirepass (hidden) --env TOKEN=(hidden)"),
        ("redis://:abc@cache:6379", "redis://:(hidden)@cache:6379"),
        ("http://host:80/a@b?token=abc&x=1", "http://host:80/a@b?token=(hidden)&x=1"),
        ("KEYBOARD=us BYPASSED=1", "KEYBOARD=us BYPASSED=1"),
    ],
)
def test_passwords_within_a_value(text, shown):
    assert without_passwords(text) == shown


async def test_a_definition_is_shown_only_to_who_may_describe_it(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        await register(it, "app", MODE="private")
        await register(it, "app", MODE="public")
        it.who = user(("Allow", "ecs:*", "*"), ("Deny", "ecs:*", "arn:aws:ecs:*:*:task-definition/app:1"))
        assert "private" not in json.dumps(await it.ask("definition", id="app"))
        for asked in ({"revision": 1}, {"against": "app:1"}):
            assert (await it.ask("definition", id="app", **asked))["__type"] == "AccessDeniedException"


async def test_a_refusal_tells_nothing_of_a_familys_revisions(tmp_path, autojump_clock):
    async def refusals():
        operator = it.who
        it.who = user(("Allow", "ecs:*", "*"), ("Deny", "ecs:*", "arn:aws:ecs:*:*:task-definition/app:*"))
        said = [await it.ask("definition", id="app"), await it.ask("definition", id="f", against="app")]
        it.who = operator
        return [(each["__type"], each["message"]) for each in said]

    async with console(tmp_path) as it:
        while_absent = await refusals()
        await register(it, "app")
        await register(it, "app")
        assert await refusals() == while_absent
        assert (await it.ask("services", id="web"))["containers"]
        it.who = user(("Allow", "ecs:*", "*"), ("Deny", "ecs:DescribeTaskDefinition", "*"))
        assert (await it.ask("services", id="web"))["containers"] == []


async def test_deployments_that_left_the_record_are_listed(tmp_path, autojump_clock):
    async with console(tmp_path) as it:
        for family in ("two", "three"):
            await register(it, family)
            await it.ecs("UpdateService", service="web", taskDefinition=family)
            await trio.sleep(60)
        for is_compacted in (False, True):
            answer = await it.ask("deployments", id="web")
            assert [(row["definition"], row["state"]) for row in answer["deployments"]] == [
                ("two:1", "replaced"),
                ("f:1", "replaced"),
            ]
            assert answer["compacted"] is is_compacted
            await it.here.journal.compact(await it.here.journal.revision())
