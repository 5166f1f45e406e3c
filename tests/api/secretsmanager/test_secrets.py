"""Secrets Manager and Parameter Store by boto3 and aws-cli, and what nobody may ever see of a secret."""

import hashlib
import json
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.agent.world import world
from tests.api.virtual import Client as VirtualClient
from tests.api.virtual import Failed, api_process, call_with
from tests.api.world import KEYS, Ecs, Served, aws, define, run_synod
from tests.support.api.unenforced import accept_in
from tests.support.waiting import until

pytestmark = pytest.mark.slow


MARKER = "tulip-4711-marker"
"""In every secret's value here, and nowhere else."""

Client = Any


@pytest.fixture(scope="module")
def client(served: Served) -> Iterator[Callable[[str], Client]]:
    made: list[Client] = []

    def client_of(service: str, endpoint: int = 0) -> Client:
        config = Config(retries={"total_max_attempts": 1}, read_timeout=30)
        url = f"http://{served.endpoints[endpoint]}"
        made.append(boto3.client(service, region_name="us-east-1", endpoint_url=url, config=config, **KEYS))
        return made[-1]

    yield client_of
    for one in made:
        one.close()


@pytest.fixture(scope="module")
def manager(client: Callable[..., Client]) -> Client:
    return client("secretsmanager")


@pytest.fixture(scope="module")
def store(client: Callable[..., Client]) -> Client:
    return client("ssm")


def refused(call: Callable[..., Any], **params: Any) -> tuple[str, str]:
    with pytest.raises(ClientError) as raised:
        call(**params)
    error = raised.value.response["Error"]
    assert MARKER not in error["Message"]
    return error["Code"], error["Message"]


def value(name: str) -> str:
    return f"{MARKER}-{name}"


# -- Secrets Manager --------------------------------------------------------------------


def test_a_secret_is_made_read_and_exchanged(manager: Client, client: Callable[..., Client]) -> None:
    made = manager.create_secret(
        Name="prod/db",
        SecretString=value("1"),
        Description="of the shop",
        Tags=[{"Key": "team", "Value": "web"}],
    )
    arn = made["ARN"]
    assert arn.startswith("arn:aws:secretsmanager:us-east-1:") and len(arn.rpartition("prod/db-")[2]) == 6
    other = client("secretsmanager", 1)
    for name in ("prod/db", arn, arn[:-7]):
        read = other.get_secret_value(SecretId=name)
        assert (read["SecretString"], read["ARN"], read["VersionStages"]) == (value("1"), arn, ["AWSCURRENT"])
    token = str(uuid.uuid4())
    for _ in range(2):  # a request that is sent again has no further effect
        put = manager.put_secret_value(SecretId=arn, SecretString=value("2"), ClientRequestToken=token)
        assert (put["VersionId"], put["VersionStages"]) == (token, ["AWSCURRENT"])
    code, message = refused(
        manager.put_secret_value, SecretId=arn, SecretString=value("3"), ClientRequestToken=token
    )
    assert code == "ResourceExistsException"
    assert message == (
        f"You can't use ClientRequestToken {token} because that value is already in use for a version of"
        f" secret {arn}."
    )
    previous = manager.get_secret_value(SecretId="prod/db", VersionStage="AWSPREVIOUS")
    assert (previous["SecretString"], previous["VersionId"]) == (value("1"), made["VersionId"])
    about = manager.describe_secret(SecretId="prod/db")
    assert about["VersionIdsToStages"] == {made["VersionId"]: ["AWSPREVIOUS"], token: ["AWSCURRENT"]}
    assert (about["Description"], about["Tags"]) == ("of the shop", [{"Key": "team", "Value": "web"}])


def test_a_secret_is_exchanged_in_steps_without_lambda(manager: Client) -> None:
    first = manager.create_secret(Name="steps", SecretString=value("old"))["VersionId"]
    pending = manager.put_secret_value(
        SecretId="steps", SecretString=value("new"), VersionStages=["AWSPENDING"]
    )["VersionId"]
    assert manager.get_secret_value(SecretId="steps")["SecretString"] == value("old")
    move = {"SecretId": "steps", "VersionStage": "AWSCURRENT", "MoveToVersionId": pending}
    assert refused(manager.update_secret_version_stage, **move) == (
        "InvalidParameterException",
        "The parameter RemoveFromVersionId can't be empty. Staging label AWSCURRENT is currently attached to"
        f" version {first}, so you must explicitly reference that version in RemoveFromVersionId.",
    )
    manager.update_secret_version_stage(**move, RemoveFromVersionId=first)
    assert manager.get_secret_value(SecretId="steps")["SecretString"] == value("new")
    assert "AWSPENDING" in refused(manager.rotate_secret, SecretId="steps")[1]


def test_what_is_not_there_is_refused_in_aws_words(manager: Client) -> None:
    manager.create_secret(Name="empty")
    not_found = "ResourceNotFoundException"
    assert refused(manager.get_secret_value, SecretId="none") == (
        not_found,
        "Secrets Manager can't find the specified secret.",
    )
    assert refused(manager.get_secret_value, SecretId="empty") == (
        not_found,
        "Secrets Manager can't find the specified secret value for staging label: AWSCURRENT",
    )
    assert refused(manager.create_secret, Name="empty", SecretString=value("x")) == (
        "ResourceExistsException",
        "The operation failed because the secret empty already exists.",
    )
    assert refused(manager.create_secret, Name="a b", SecretString=value("x"))[0] == "ValidationException"
    both = {"SecretString": value("x"), "SecretBinary": b"x"}
    assert refused(manager.put_secret_value, SecretId="empty", **both)[0] == "InvalidParameterException"


def test_bytes_stay_bytes(manager: Client) -> None:
    data = bytes(range(256))
    manager.create_secret(Name="bytes", SecretBinary=data)
    assert manager.get_secret_value(SecretId="bytes")["SecretBinary"] == data


def test_a_deleted_secret_comes_back_or_goes_for_good(manager: Client) -> None:
    arn = manager.create_secret(Name="going", SecretString=value("x"))["ARN"]
    manager.delete_secret(SecretId="going")
    marked = "You can't perform this operation on the secret because it was marked for deletion."
    assert refused(manager.get_secret_value, SecretId="going") == ("InvalidRequestException", marked)
    assert "already scheduled for deletion" in refused(manager.create_secret, Name="going")[1]
    manager.restore_secret(SecretId="going")
    assert manager.get_secret_value(SecretId="going")["SecretString"] == value("x")
    manager.delete_secret(SecretId="going", ForceDeleteWithoutRecovery=True)
    assert refused(manager.get_secret_value, SecretId=arn)[0] == "ResourceNotFoundException"
    again = manager.create_secret(Name="going", SecretString=value("y"))["ARN"]
    assert again != arn and refused(manager.describe_secret, SecretId=arn)[0] == "ResourceNotFoundException"


def test_secrets_are_listed_in_pages_and_by_filters(manager: Client) -> None:
    for number in range(5):
        manager.create_secret(Name=f"listed/{number}", Tags=[{"Key": "of", "Value": f"mine{number % 2}"}])
    pages = manager.get_paginator("list_secrets").paginate(
        Filters=[{"Key": "name", "Values": ["listed/"]}], PaginationConfig={"PageSize": 2}
    )
    names = [[secret["Name"] for secret in page["SecretList"]] for page in pages]
    assert names == [["listed/0", "listed/1"], ["listed/2", "listed/3"], ["listed/4"]]
    found = manager.list_secrets(Filters=[{"Key": "tag-value", "Values": ["mine1"]}], SortOrder="desc")
    assert [secret["Name"] for secret in found["SecretList"]] == ["listed/3", "listed/1"]
    manager.create_secret(Name="batched", SecretString=value("1"))
    manager.put_secret_value(SecretId="batched", SecretString=value("2"))
    batch = manager.batch_get_secret_value(SecretIdList=["batched", "none"])
    assert [one["SecretString"] for one in batch["SecretValues"]] == [value("2")]
    assert [one["SecretId"] for one in batch["Errors"]] == ["none"]


def test_secrets_are_sorted_and_searched_as_in_aws(manager: Client) -> None:
    def names(key: str = "name", text: str = "sorted/", **params: Any) -> list[str]:
        filters = [{"Key": "name", "Values": ["sorted/"]}, {"Key": key, "Values": [text]}]
        paginator = manager.get_paginator("list_secrets")
        pages = paginator.paginate(Filters=filters, PaginationConfig={"PageSize": 1}, **params)
        return [secret["Name"].removeprefix("sorted/") for page in pages for secret in page["SecretList"]]

    for name, description in (("mongodb", "Of the Shop"), ("db", ""), ("credsDatabase892", "")):
        manager.create_secret(Name=f"sorted/{name}", Description=description, SecretString=value(name))
    manager.update_secret(SecretId="sorted/db", Description="changed")
    manager.get_secret_value(SecretId="sorted/mongodb")
    assert names() == ["mongodb", "db", "credsDatabase892"]
    assert names(SortBy="name", SortOrder="desc") == ["mongodb", "db", "credsDatabase892"]
    assert names(SortBy="name") == ["credsDatabase892", "db", "mongodb"]
    assert names(SortBy="last-changed-date") == ["mongodb", "credsDatabase892", "db"]
    assert names(SortBy="last-accessed-date") == ["db", "credsDatabase892", "mongodb"]
    assert names("all", "DB") == ["db"]
    assert names("all", "database 892") == names("all", "credsdata") == ["credsDatabase892"]
    assert names("description", "of the s") == names("all", "shop Mongo") == ["mongodb"]
    assert names("name", "Sorted") == names("owning-service", "rds") == []
    assert names("name", "!sorted/m") == ["db", "credsDatabase892"]
    assert refused(manager.list_secrets, NextToken="x")[0] == "InvalidNextTokenException"


def test_an_empty_secret_is_created_once_and_its_first_version_is_current(served, manager: Client) -> None:
    accept_in(served.cluster, "kms")
    request = {"Name": "hollow", "KmsKeyId": "alias/mine", "ClientRequestToken": str(uuid.uuid4())}
    assert manager.create_secret(**request)["ARN"] == manager.create_secret(**request)["ARN"]
    assert refused(manager.create_secret, Name="hollow")[0] == "ResourceExistsException"
    put = manager.put_secret_value(SecretId="hollow", SecretString=value("1"), VersionStages=["AWSPENDING"])
    assert sorted(put["VersionStages"]) == ["AWSCURRENT", "AWSPENDING"]
    assert manager.describe_secret(SecretId="hollow")["KmsKeyId"] == "alias/mine"
    manager.update_secret(SecretId="hollow", KmsKeyId="")
    assert "KmsKeyId" not in manager.describe_secret(SecretId="hollow")
    first = manager.batch_get_secret_value(SecretIdList=["none", "hollow"], MaxResults=1)
    rest = manager.batch_get_secret_value(SecretIdList=["none", "hollow"], NextToken=first["NextToken"])
    assert (first["SecretValues"], len(rest["SecretValues"]), rest["Errors"]) == ([], 1, [])


def test_a_drawn_password_is_as_asked(manager: Client) -> None:
    drawn = manager.get_random_password(PasswordLength=200, ExcludePunctuation=True, ExcludeCharacters="aB3")
    assert len(drawn["RandomPassword"]) == 200 and drawn["RandomPassword"].isalnum()
    assert not set("aB3") & set(drawn["RandomPassword"])


# -- Parameter Store --------------------------------------------------------------------


def test_parameters_have_versions_and_labels(store: Client) -> None:
    put = store.put_parameter(
        Name="/app/db/password", Value=value("1"), Type="SecureString", Description="old"
    )
    assert (put["Version"], put["Tier"]) == (1, "Standard")
    assert refused(store.put_parameter, Name="/app/db/password", Value=value("2"), Type="String") == (
        "ParameterAlreadyExists",
        "The parameter already exists. To overwrite this value, set the overwrite option in the request to"
        " true.",
    )
    store.label_parameter_version(Name="/app/db/password", Labels=["tested"])
    assert store.put_parameter(Name="/app/db/password", Value=value("2"), Overwrite=True)["Version"] == 2

    def read(name: str, **more: Any) -> dict[str, Any]:
        found: dict[str, Any] = store.get_parameter(Name=name, **more)["Parameter"]
        return found

    opened = read("/app/db/password", WithDecryption=True)
    assert (opened["Value"], opened["Type"], opened["Version"]) == (value("2"), "SecureString", 2)
    assert opened["ARN"].endswith(":parameter/app/db/password")
    assert read(opened["ARN"], WithDecryption=True)["Value"] == value("2")
    assert MARKER not in read("/app/db/password")["Value"]
    labelled = read("/app/db/password:tested", WithDecryption=True)
    assert (labelled["Value"], labelled["Selector"]) == (value("1"), ":tested")
    assert refused(store.get_parameter, Name="/app/db/password:9") == (
        "ParameterVersionNotFound",
        "Systems Manager could not find version 9 of /app/db/password. Verify the version and try again.",
    )
    history = store.get_parameter_history(Name="/app/db/password", WithDecryption=True)["Parameters"]
    assert [(one["Version"], one["Value"], one["Labels"]) for one in history] == [
        (1, value("1"), ["tested"]),
        (2, value("2"), []),
    ]
    assert history[1]["Description"] == "old" and history[1]["KeyId"] == "alias/aws/ssm"


def test_parameters_are_found_by_path(store: Client) -> None:
    own = ("/path/a", "/path/b", "/path/deep/c", "pathos", "root")
    for name in own:
        store.put_parameter(Name=name, Value=value(name), Type="String")

    def below(path: str, **more: Any) -> list[str]:
        pages = store.get_paginator("get_parameters_by_path").paginate(Path=path, **more)
        found = [one for page in pages for one in page["Parameters"]]
        assert all(one["Value"] == value(one["Name"]) for one in found if one["Name"] in own)
        return [one["Name"] for one in found]

    assert below("/path") == below("/path/") == ["/path/a", "/path/b"]
    pages = {"PaginationConfig": {"PageSize": 1}}
    assert below("/path", Recursive=True, **pages) == ["/path/a", "/path/b", "/path/deep/c"]
    assert "root" in below("/")
    got = store.get_parameters(Names=["/path/b", "/none", "/root", "/path/a"])
    assert [one["Name"] for one in got["Parameters"]] == ["/path/a", "/path/b", "/root"]
    assert got["InvalidParameters"] == ["/none"]
    described = store.describe_parameters(
        ParameterFilters=[{"Key": "Path", "Option": "Recursive", "Values": ["/path"]}]
    )
    assert [one["Name"] for one in described["Parameters"]] == ["/path/a", "/path/b", "/path/deep/c"]
    gone = store.delete_parameters(Names=["/path/b", "/none", "/path/a"])
    assert (gone["DeletedParameters"], gone["InvalidParameters"]) == (["/path/a", "/path/b"], ["/none"])
    assert refused(store.get_parameter, Name="/path/a")[0] == "ParameterNotFound"
    assert "not supported" in refused(store.get_parameter, Name="/aws/service/ecs/image")[1]
    assert "not supported" in refused(store.get_parameters_by_path, Path="/aws/service/ecs")[1]


def test_parameters_are_filtered_by_a_plain_prefix(store: Client) -> None:
    def names(option: str, text: str, **params: Any) -> list[str]:
        filters = [{"Key": "Name", "Option": option, "Values": [text]}]
        return [
            it["Name"] for it in store.describe_parameters(ParameterFilters=filters, **params)["Parameters"]
        ]

    for name in ("/prefix/key", "/prefixed"):
        store.put_parameter(Name=name, Value=value(name), Type="String")
    assert names("BeginsWith", "/prefix") == ["/prefix/key", "/prefixed"]
    assert names("BeginsWith", "/prefix/") == ["/prefix/key"]
    assert names("Equals", "prefixed") == names("Equals", "/prefixed") == ["/prefixed"]
    assert names("BeginsWith", "/prefix", Shared=True) == []


def test_a_secret_is_read_as_a_parameter(manager: Client, store: Client) -> None:
    created = manager.create_secret(Name="referred/db", SecretString=value("1"))
    manager.put_secret_value(SecretId="referred/db", SecretString=value("2"))
    name = "/aws/reference/secretsmanager/referred/db"
    read = store.get_parameter(Name=name, WithDecryption=True)["Parameter"]
    assert (read["Name"], read["Value"], read["ARN"]) == (name, value("2"), created["ARN"])
    assert json.loads(read["SourceResult"])["versionStages"] == ["AWSCURRENT"]
    names = [f"{name}:AWSPREVIOUS", f"{name}:{created['VersionId']}", f"{name}-not"]
    several = store.get_parameters(Names=names, WithDecryption=True)
    assert [it["Value"] for it in several["Parameters"]] == [value("1")] * 2
    assert several["InvalidParameters"] == names[2:]
    assert "WithDecryption" in refused(store.get_parameter, Name=name)[1]


async def test_reading_a_secret_as_a_parameter_needs_both_permissions(tmp_path, autojump_clock, monkeypatch):
    name = "/aws/reference/secretsmanager/db"
    async with world(tmp_path) as here, api_process(here) as app:
        call_with(monkeypatch, {"Statement": {"Effect": "Allow", "Action": "ssm:*", "Resource": "*"}})
        for operation, params in (
            ("GetParameter", {"Name": name}),
            ("GetParameters", {"Names": ["a", name]}),
        ):
            with pytest.raises(Failed, match="not authorized to perform: secretsmanager:GetSecretValue"):
                await VirtualClient(app, "ssm")(operation, **params, WithDecryption=True)


def test_parameters_keep_their_rules(store: Client) -> None:
    store.put_parameter(
        Name="rules", Value="12", Type="String", AllowedPattern=r"\d{1,4}", Tags=[{"Key": "a", "Value": "b"}]
    )
    assert refused(store.put_parameter, Name="rules", Value="10,000", Overwrite=True) == (
        "ParameterPatternMismatchException",
        r"Parameter value, cannot be validated against allowedPattern: \d{1,4}",
    )
    for code, params in {
        "ValidationException": {"Name": "new", "Value": value("x")},
        "HierarchyLevelLimitExceededException": {"Name": "/x" * 17, "Value": value("x"), "Type": "String"},
        "AccessDeniedException": {"Name": "/aws/x", "Value": value("x"), "Type": "String"},
    }.items():
        assert refused(store.put_parameter, **params)[0] == code
    large = {"Name": "large", "Value": "x" * 4097, "Type": "String"}
    assert refused(store.put_parameter, **large)[0] == "ValidationException"
    assert store.put_parameter(**large, Tier="Intelligent-Tiering")["Tier"] == "Advanced"
    tags = {"ResourceType": "Parameter", "ResourceId": "/rules"}
    store.add_tags_to_resource(**tags, Tags=[{"Key": "c", "Value": "d"}])
    store.remove_tags_from_resource(**tags, TagKeys=["a"])
    assert store.list_tags_for_resource(**tags)["TagList"] == [{"Key": "c", "Value": "d"}]


# -- from a terminal, and what is never shown -------------------------------------------


def synod(served: Served, *arguments: str, given: bytes | None = None, code: int = 0) -> str:
    if given is None:
        done = run_synod(served, *arguments)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr
    command = [sys.executable, "-m", "synod", *arguments, "--endpoints", ",".join(served.cluster.endpoints)]
    done = subprocess.run(command, input=given, capture_output=True, timeout=60, check=False)
    assert done.returncode == code, done.stderr.decode()
    return (done.stdout + done.stderr).decode()


def test_a_secret_comes_from_a_file_or_standard_input(
    served: Served, manager: Client, tmp_path: Path
) -> None:
    (tmp_path / "password").write_text(value("file"))
    version = synod(served, "secret", "put", "cli/db", str(tmp_path / "password")).strip()
    assert manager.get_secret_value(SecretId="cli/db")["VersionId"] == version
    synod(served, "secret", "put", "cli/db", "-", given=value("input").encode())
    assert synod(served, "secret", "get", "cli/db") == value("input")
    assert synod(served, "secret", "get", "cli/db", "--stage", "AWSPREVIOUS") == value("file")
    put = synod(served, "secret", "put", "cli/db", "--value=staged", "--stage=a", "--stage=b", "--json")
    assert (json.loads(put)["stage"], json.loads(put)["stages"]) == ("a", ["a", "b"])
    assert [synod(served, "secret", "get", "cli/db", "--stage", stage) for stage in "ab"] == ["staged"] * 2
    assert manager.get_secret_value(SecretId="cli/db")["SecretString"] == value("input")
    arn = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:from/aws-AbCdEf"
    synod(served, "secret", "put", arn, "--value", "hello")
    assert manager.get_secret_value(SecretId=arn)["SecretString"] == "hello"
    listed = json.loads(synod(served, "secret", "list", "--json"))["secrets"]
    assert {"cli/db", "from/aws"} <= {secret["name"] for secret in listed}
    missing, deleted = synod(served, "secret", "rm", "cli/db", "none", code=1).splitlines()
    assert missing.startswith("synod: there is no secret none: ")
    assert deleted == "synod: the others were deleted: cli/db"
    assert "there is no secret cli/db" in synod(served, "secret", "get", "cli/db", code=1)


@pytest.mark.long
def test_aws_cli_reads_a_secret(served: Served) -> None:
    synod(served, "secret", "put", "cli/aws", "-", given=value("input").encode())
    said = aws(served, "get-secret-value", "--secret-id", "cli/aws", service="secretsmanager")
    assert json.loads(said)["SecretString"] == value("input")
    synod(served, "secret", "rm", "cli/aws")


def stopped(ecs: Ecs, **task: Any) -> dict[str, Any]:
    """Run a task and return what became of it."""
    (started,) = ecs.run_task(**task)["tasks"]
    found: dict[str, Any] = {}

    def has_stopped() -> bool:
        found.update(ecs.describe_tasks(tasks=[started["taskArn"]])["tasks"][0])
        return bool(found["lastStatus"] == "STOPPED")

    until(has_stopped)
    return found


def test_tasks_are_given_their_secrets(served: Served, ecs: Ecs, manager: Client, store: Client) -> None:
    arn = manager.create_secret(
        Name="task/db", SecretString=json.dumps({"user": "shop", "password": value("json")})
    )["ARN"]
    store.put_parameter(Name="/task/url", Value=value("url"), Type="SecureString")
    synod(served, "secret", "put", "task-plain", "-", given=value("plain").encode())
    asked = {"A": f"{arn}:password::", "B": "/task/url", "C": "task-plain", "D": arn[:-7] + ":user::"}
    show = 'printf "%s|%s|%s|%s" "$A" "$B" "$C" "$D" | sha256sum'
    define(
        ecs,
        "secrets",
        container={
            "command": ["sh", "-c", show],
            "secrets": [{"name": name, "valueFrom": each} for name, each in asked.items()],
        },
    )
    task = stopped(ecs, taskDefinition="secrets")
    assert task["containers"][0]["exitCode"] == 0, task
    given = "|".join((value("json"), value("url"), value("plain"), "shop"))
    assert hashlib.sha256(given.encode()).hexdigest() in synod(
        served, "logs", task["taskArn"].rpartition("/")[2]
    )


def test_a_task_whose_secret_is_missing_does_not_start(ecs: Ecs) -> None:
    define(ecs, "missing", container={"secrets": [{"name": "A", "valueFrom": "/none"}], "command": ["true"]})
    task = stopped(ecs, taskDefinition="missing")
    assert task["stopCode"] == "TaskFailedToStart"
    assert task["stoppedReason"].startswith(
        "ResourceInitializationError: unable to pull secrets or registry auth"
    )
    assert task["stoppedReason"].endswith(
        "fetching secret data from SSM Parameter Store in us-east-1: invalid parameters: /none"
    )
    assert "exitCode" not in task["containers"][0]


def test_a_service_follows_its_secret(ecs: Ecs, manager: Client) -> None:
    manager.create_secret(Name="followed", SecretString=value("1"))
    secrets = [{"name": "A", "valueFrom": "followed"}]
    define(ecs, "following", container={"secrets": secrets, "command": ["sleep", "1000"]})
    ecs.create_service(
        serviceName="following",
        taskDefinition="following",
        desiredCount=0,
        tags=[{"key": "synod:follow-secrets", "value": "true"}],
    )

    def primary() -> str:
        (service,) = ecs.describe_services(services=["following"])["services"]
        return str(service["deployments"][0]["id"])

    first = primary()
    manager.put_secret_value(SecretId="followed", SecretString=value("2"))
    until(lambda: primary() != first)
    ecs.delete_service(service="following")


def test_nothing_that_is_kept_or_shown_holds_a_secret(
    served: Served, manager: Client, store: Client, tmp_path: Path
) -> None:
    manager.create_secret(Name="seen", SecretString=value("seen"), Description="everybody sees this one")
    store.put_parameter(Name="seen", Value=value("seen"), Type="String")
    synod(served, "secret", "put", "seen", "-", given=value("again").encode())
    snapshot = tmp_path / "snapshot"
    revision = json.loads(synod(served, "scan", "--json", "--limit", "1"))["revision"]
    shown = [
        synod(served, "scan", "--json"),
        synod(served, "get", "seen", code=1),
        synod(served, "secret", "list"),
        synod(served, "sql", "select * from tasks"),
        synod(served, "tail", "--after", "0", "--limit", str(revision), "--json"),
        synod(served, "snapshot", "save", str(snapshot)),
    ]
    assert "everybody sees this one" in "".join(shown), "the secret's record is in what was looked through"
    for text in shown:
        assert MARKER not in text
    folder = served.cluster.folder.parent
    files = [path for root in (folder, tmp_path) for path in root.rglob("*") if path.is_file()]
    assert any("node" in str(path) for path in files) and snapshot in files
    for path in files:
        with suppress(FileNotFoundError):  # the cluster runs on, and deletes its old logs
            assert MARKER.encode() not in path.read_bytes(), path


async def test_each_service_names_a_missing_sealing_key(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        with pytest.raises(Failed, match="EncryptionFailure: The cluster cannot encrypt"):
            await VirtualClient(app, "secretsmanager")("CreateSecret", Name="a", SecretString="b")
        with pytest.raises(Failed, match="InvalidKeyId: The cluster cannot encrypt"):
            await VirtualClient(app, "ssm")("PutParameter", Name="a", Value="b", Type="String")
