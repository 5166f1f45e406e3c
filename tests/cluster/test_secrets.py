"""What task definitions refer to, what is missing of it, and who may open it."""

import json
from collections.abc import Callable
from dataclasses import replace

import pytest

from cluster import keys
from cluster.offers.succession import TAKEN_IN
from cluster.records import ContainerDefinition, LogConfiguration, Secret, Task, TaskDefinition, TaskOverride
from cluster.records.secrets import ParameterVersion, SecretVersion, StoredParameter, StoredSecret
from cluster.secrets.access import why_not
from cluster.secrets.references import SecretMissing, find, find_all, needs, parse, text_of
from cluster.secrets.task_keys import role_secret_key, task_role
from cluster.secrets.versions import STAGES_MAX, VERSIONS_MAX, StageRefused, move, with_version

ARN = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:"
PREFIX = (
    "ResourceInitializationError: unable to pull secrets or registry auth:"
    " execution resource retrieval failed: "
)

Space = dict[bytes, bytes]


def secret(name: str, *versions: SecretVersion, suffix: str = "AbCdEf") -> StoredSecret:
    return StoredSecret(
        name=name, suffix=suffix, versions=versions or (SecretVersion(id="one", stages=("AWSCURRENT",)),)
    )


@pytest.fixture
def space() -> Space:
    """What a journal holds."""
    db = secret(
        "prod/db",
        SecretVersion(id="old", stages=("AWSPREVIOUS",)),
        SecretVersion(id="new", stages=("AWSCURRENT", "blue")),
    )
    first = ParameterVersion(version=1, type="String", labels=("tested",))
    url = StoredParameter(name="/app/url", versions=(first, ParameterVersion(version=2, type="String")))
    key = StoredParameter(name="key", versions=(first,))
    return {
        **{keys.secret(one.name): one.pack() for one in (db, secret("plain"), secret("db-master"))},
        **{keys.parameter(one.name): one.pack() for one in (url, key)},
    }


@pytest.mark.parametrize(
    ("value_from", "record", "version"),
    [
        (f"{ARN}prod/db", keys.secret("prod/db"), "new"),
        (f"{ARN}prod/db-AbCdEf", keys.secret("prod/db"), "new"),
        (f"{ARN}prod/db-AbCdEf:password::", keys.secret("prod/db"), "new"),
        (f"{ARN}prod/db-AbCdEf::AWSPREVIOUS:", keys.secret("prod/db"), "old"),
        (f"{ARN}prod/db:::old", keys.secret("prod/db"), "old"),
        (f"{ARN}prod/db::blue:new", keys.secret("prod/db"), "new"),
        (f"{ARN}db-master", keys.secret("db-master"), "one"),
        ("arn:aws:ssm:eu-west-1:1:parameter/app/url", keys.parameter("/app/url"), "2"),
        ("/app/url", keys.parameter("/app/url"), "2"),
        ("/app/url:1", keys.parameter("/app/url"), "1"),
        ("/app/url:tested", keys.parameter("/app/url"), "1"),
        ("arn:aws:ssm:eu-west-1:1:parameter/key", keys.parameter("key"), "1"),
        ("/key", keys.parameter("key"), "1"),
        ("plain", keys.secret("plain"), "one"),
    ],
)
def test_every_form_of_a_reference_finds_its_value(
    space: Space, value_from: str, record: bytes, version: str
) -> None:
    found = find(parse(value_from), space.get)
    assert found == (record, version)
    assert found.key == keys.sealed(record, version)


@pytest.mark.parametrize(
    "value_from",
    [
        f"{ARN}prod/db-Wrong1",  # of a secret that was there before, or elsewhere
        f"{ARN}prod/none",
        f"{ARN}db-absent",  # six letters, and no secret "db"
        f"{ARN}prod/db::green:",
        f"{ARN}prod/db:::none",
        f"{ARN}prod/db::AWSPREVIOUS:new",
        "/app/url:9",
        "/app",
        "arn:aws:ssm:eu-west-1:1:parameter/plain-not",
    ],
)
def test_what_is_not_there_is_not_found(space: Space, value_from: str) -> None:
    assert find(parse(value_from), space.get) is None


def definition(*secrets: str) -> TaskDefinition:
    """Return a definition whose container has these in its variables, log options and credentials."""
    first, *others = secrets
    main = ContainerDefinition(
        name="main",
        memory=64,
        secrets=tuple(Secret(name=f"V{at}", value_from=one) for at, one in enumerate(others)),
        log_configuration=LogConfiguration(
            log_driver="splunk", secret_options=(Secret(name="splunk-token", value_from=first),)
        ),
        extra={"repositoryCredentials": {"credentialsParameter": f"{ARN}registry"}},
    )
    return TaskDefinition(family="web", revision=1, container_definitions=(main,))


def test_all_places_of_a_definition_are_seen() -> None:
    assert [tuple(need) for need in needs(definition("token", "/app/url"))] == [
        ("main", "secrets", "V0", "/app/url"),
        ("main", "secretOptions", "splunk-token", "token"),
        ("main", "repositoryCredentials", "", f"{ARN}registry"),
    ]


@pytest.mark.parametrize(
    ("wanted", "why"),
    [
        (
            [f"{ARN}none-AbCdEf:key::"],
            "unable to retrieve secret from asm: ResourceNotFoundException: The task can't retrieve the"
            f" secret with ARN '{ARN}none-AbCdEf:key::' from AWS Secrets Manager. Check whether the secret"
            " exists in the specified Region",
        ),
        (
            ["/x", "/app/url", "/y/z"],
            "unable to retrieve secrets from ssm: fetching secret data from SSM Parameter Store in us-east-1:"
            " invalid parameters: /x,/y/z",
        ),
        (
            [f"{ARN}prod/db:password"],
            f"unable to retrieve secret from asm: trying to retrieve secret with value {ARN}prod/db:password"
            " resulted in error: an invalid ARN format for the AWS Secrets Manager secret was specified."
            " Specify a valid ARN and try again.",
        ),
    ],
)
def test_what_is_missing_is_said_in_ecs_words(space: Space, wanted: list[str], why: str) -> None:
    asked = [need for need in needs(definition("/app/url", *wanted)) if need.member == "secrets"]
    with pytest.raises(SecretMissing) as raised:
        find_all(asked, space.get, "us-east-1")
    assert str(raised.value) == PREFIX + why


def test_a_key_of_a_json_object_is_given_as_text() -> None:
    value = json.dumps({"password": "p:1", "port": 5432, "tls": True, "more": {"a": [1]}}).encode()

    def given(key: str) -> str:
        return text_of(f"{ARN}db:{key}::", value)

    assert [given(key) for key in ("password", "port", "tls", "more")] == [
        "p:1",
        "5432",
        "true",
        '{"a": [1]}',
    ]
    assert text_of(f"{ARN}db", value).encode() == value
    for key, of, why in (
        ("none", value, "retrieved secret from Secrets Manager did not contain json key none"),
        ("any", b"s3cret", f"the secret {ARN}db:any:: is not a JSON object, so it has no key any"),
        ("any", b'["s3cret"]', f"the secret {ARN}db:any:: is not a JSON object, so it has no key any"),
        ("a", b"[" * 60_000, f"the secret {ARN}db:a:: is not a JSON object, so it has no key a"),
        (
            "a",
            rb'{"a": "\u0000"}',
            f"the secret {ARN}db:a:: is binary, and only text can be given to a container",
        ),
        ("", b"s3cret\xff", f"the secret {ARN}db::: is binary, and only text can be given to a container"),
    ):
        with pytest.raises(SecretMissing) as raised:
            text_of(f"{ARN}db:{key}::", of)
        assert str(raised.value) == PREFIX + why


# -- who may open what ------------------------------------------------------------------

TASK = keys.task("default", "i-1", "t-1")


def with_task(space: Space, value_from: str, started_by: str = "") -> Space:
    task = Task(task_definition="web:1", cpu=1, memory=1, started_by=started_by)
    return {
        **space,
        TASK: task.pack(),
        keys.task_definition("web:1"): definition("key", value_from).pack(),
    }


def test_an_agent_opens_what_a_task_of_its_own_refers_to(space: Space) -> None:
    there = with_task(space, f"{ARN}prod/db-AbCdEf:password::")
    db = keys.secret("prod/db")

    def why(
        instance: str, name: bytes, reason: bytes, of: Callable[[bytes], bytes | None] = there.get
    ) -> str:
        return why_not(instance, name, reason, of)

    assert why("i-1", keys.sealed(db, "new"), TASK) == ""
    assert why("i-1", keys.sealed(db, "old"), TASK) == "", "it may have been exchanged meanwhile"
    assert why("i-1", keys.sealed(keys.parameter("key"), "1"), TASK) == ""
    assert why("i-1", keys.sealed(keys.secret("plain"), "one"), TASK) == "task t-1 does not refer to it"
    other = "its reason must be a task that is placed on its own instance"
    assert why("i-2", keys.sealed(db, "new"), TASK) == other
    for reason in (b"", b"cluster/default", keys.status("default", "i-1", "t-1")):
        assert why("i-1", keys.sealed(db, "new"), reason) == other
    gone = keys.task("default", "i-1", "t-2")
    assert why("i-1", keys.sealed(db, "new"), gone) == "there is no task t-2 on its instance"


@pytest.mark.parametrize(
    ("roles", "is_denied"),
    [
        (TaskOverride(), True),
        (TaskOverride(task_role_arn="role/web"), False),
        (TaskOverride(execution_role_arn="role/a/web", task_role_arn="role/other"), False),
        (TaskOverride(execution_role_arn="role/other", task_role_arn="role/web"), True),
    ],
)
def test_nodes_apply_a_secrets_policy_to_a_tasks_role(space: Space, roles, is_denied) -> None:
    db, task = keys.secret("prod/db"), Task(task_definition="web:1", cpu=1, memory=1, overrides=roles)
    others = {"ArnNotEquals": {"aws:PrincipalArn": "arn:aws:iam::111122223333:role/web"}}
    policy = json.dumps({"Statement": {"Effect": "Deny", "Resource": f"{ARN}prod/db-*", "Condition": others}})
    guarded = replace(StoredSecret.unpack(space[db]), policy=policy)
    there = {**with_task(space, "prod/db"), TASK: task.pack(), db: guarded.pack()}
    why = why_not("i-1", keys.sealed(db, "new"), TASK, there.get)
    assert "explicit deny" in why if is_denied else not why


def test_an_agent_opens_the_role_of_its_task_and_no_other(space: Space) -> None:
    task = Task(task_definition="web:1", cpu=1, memory=1, overrides=TaskOverride(task_role_arn="role/web"))
    there = {**with_task(space, "key"), TASK: task.pack()}
    assert why_not("i-1", role_secret_key("web"), TASK, there.get) == ""
    assert why_not("i-1", role_secret_key("boss"), TASK, there.get) == "task t-1 does not refer to it"
    assert task_role(replace(task, started_by=TAKEN_IN), None) == ""


def test_a_task_that_an_agent_entered_itself_is_no_reason(space: Space) -> None:
    there = with_task(space, f"{ARN}prod/db", started_by=TAKEN_IN)
    why = why_not("i-1", keys.sealed(keys.secret("prod/db"), "new"), TASK, there.get)
    assert why == "task t-1 was not placed by a scheduler"


def test_a_definition_that_an_agent_entered_itself_is_no_reason(space: Space) -> None:
    there = dict(with_task(space, f"{ARN}prod/db"))
    key = keys.task_definition(Task.unpack(there[TASK]).task_definition)
    there[key] = replace(TaskDefinition.unpack(there[key]), registered_by=TAKEN_IN).pack()
    why = why_not("i-1", keys.sealed(keys.secret("prod/db"), "new"), TASK, there.get)
    assert why == "the definition of task t-1 was entered by an agent"


# -- versions ---------------------------------------------------------------------------


def stages(of: StoredSecret) -> dict[str, tuple[str, ...]]:
    return {version.id: version.stages for version in of.versions}


def test_a_new_value_is_the_current_one_and_leaves_the_last_one_previous() -> None:
    found = secret("db")
    for name in ("two", "three"):
        found = with_version(found, SecretVersion(id=name, stages=("AWSCURRENT",)))
    assert stages(found) == {"one": (), "two": ("AWSPREVIOUS",), "three": ("AWSCURRENT",)}


def test_a_secret_is_exchanged_in_steps() -> None:
    pending = with_version(secret("db"), SecretVersion(id="two", stages=("AWSPENDING",)))
    assert stages(pending) == {"one": ("AWSCURRENT",), "two": ("AWSPENDING",)}
    with pytest.raises(StageRefused, match="currently attached to version one, so you must explicitly"):
        move(pending, "AWSCURRENT", "two", "", 7.0)
    with pytest.raises(StageRefused, match="It can't be completely removed"):
        move(pending, "AWSCURRENT", "", "one", 7.0)
    with pytest.raises(StageRefused, match="Not a valid version: none"):
        move(pending, "AWSCURRENT", "none", "one", 7.0)
    done = move(move(pending, "AWSCURRENT", "two", "one", 7.0), "AWSPENDING", "", "two", 8.0)
    assert stages(done) == {"one": ("AWSPREVIOUS",), "two": ("AWSCURRENT",)}
    assert done.versions[1].current_at == 7.0


def test_old_versions_go_and_those_with_a_stage_stay() -> None:
    found = secret("db", SecretVersion(id="kept", stages=("first",)))
    for number in range(VERSIONS_MAX * 2):
        found = with_version(found, SecretVersion(id=str(number), stages=("AWSCURRENT",)))
    assert len(found.versions) == VERSIONS_MAX
    assert found.versions[0].id == "kept" and found.versions[-1].stages == ("AWSCURRENT",)
    with pytest.raises(StageRefused, match=f"at most {STAGES_MAX} versions"):
        for number in range(STAGES_MAX):
            found = with_version(found, SecretVersion(id=f"s{number}", stages=(f"s{number}",)))
