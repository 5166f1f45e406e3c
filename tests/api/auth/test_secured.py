"""Users, roles of tasks, secrets and exec in a cluster: TLS required, roles enforced, both runtimes."""

import base64
import hashlib
import io
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError
from botocore.httpsession import URLLib3Session

from agent.docker.api import DockerApi
from cluster.iam.trust import OF_TASKS
from synod.api.auth.policy.builtin import allow
from synod.cli.app import run
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.api.world import ALONE, DEADLINE_S, define
from tests.dockerd import IMAGE, Dockerd
from tests.harness.sets import in_ci
from tests.registry import registry
from tests.support.waiting import until

MARKER = "hunter2"
"""In every secret's value."""


class Secured:
    """The cluster, as its operator and its users see it."""

    def __init__(self, cluster: LocalCluster, home: Path, stack: ExitStack) -> None:
        self.cluster, self.home, self._stack = cluster, home, stack
        self.url = f"https://{cluster.api_endpoint}"
        self._session = boto3.Session(region_name="us-east-1")
        self.boss, self.team = self.user("boss", "--admin"), self.user("ci", "--team", "default")
        self.ecs, self.manager = self.client("ecs", self.team), self.client("secretsmanager", self.boss)

    def synod(self, *words: str, code: int = 0) -> str:
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(out):
            ended = run(words)
        assert ended == code, out.getvalue()
        return out.getvalue()

    def program(self, *words: str, given: str = "") -> tuple[int, str]:
        done = subprocess.run(
            [sys.executable, "-m", *words],
            input=given,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr

    def user(self, name: str, *options: str, verb: str = "create") -> list[str]:
        told = json.loads(self.synod("user", verb, name, "--json", *options))
        return [told["access_key_id"], told["secret_access_key"]]

    def client(self, service: str, key: list[str]) -> Any:
        names = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
        keys = dict(zip(names, key, strict=False))
        made = self._session.client(service, endpoint_url=self.url, verify=str(self.cluster.trusted), **keys)
        return self._stack.enter_context(closing(made))

    def file(self, name: str, content: Any) -> str:
        (self.home / name).write_text(json.dumps(content))
        return str(self.home / name)

    def start(self, runtime: str, container: dict[str, Any], **definition: Any) -> str:
        """Have the team run a task; return its id."""
        arn = define(self.ecs, "default-job", container={"image": IMAGE, **container}, **definition)
        own = {"networkConfiguration": {"awsvpcConfiguration": {"subnets": ["subnet-1"]}}}
        network = own if definition.get("networkMode") == "awsvpc" else {}
        where = [{"type": "memberOf", "expression": f"attribute:runtime == {runtime}"}]
        said = self.ecs.run_task(taskDefinition=arn, placementConstraints=where, **network)
        assert not said["failures"]
        return str(said["tasks"][0]["taskArn"].rpartition("/")[2])

    def reaches(self, task: str, status: str) -> Any:
        def look() -> Any:
            return self.ecs.describe_tasks(tasks=[task])["tasks"][0]

        until(lambda: look()["lastStatus"] in (status, "STOPPED"))
        assert look()["lastStatus"] == status, look()
        return look()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory, docker: Dockerd) -> Iterator[Secured]:
    home = tmp_path_factory.mktemp("secured")
    options = ("--task-subnet", "off", "--pull", "prefer-cached", "--volume", f"bucket={home}")
    cluster = LocalCluster.create(
        home / "cluster", nodes=1, schedulers=1, tls="require", node_args=ALONE, agent_args=options
    )
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_") or name == "REQUESTS_CA_BUNDLE"]:
            patch.delenv(name)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(cluster.folder))
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        cluster.start_agent(1)
        cluster.start_agent(2, docker_socket=str(docker.socket))
        cluster.start_api(free_ports(1)[0])
        cluster.wait_agents(DEADLINE_S)
        wait_api(cluster, DEADLINE_S)
        yield Secured(cluster, home, stack)


@pytest.fixture(autouse=True)
def there(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNOD_DIR", str(secured.cluster.folder))


def outcome(call: Any, **params: Any) -> str:
    """Return "" or the error of a call, which boto3 must not have repeated."""
    try:
        call(**params)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["RetryAttempts"] == 0
        return str(error)
    return ""


def audited(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


# -- users ------------------------------------------------------------------------------


def test_aws_cli_needs_nothing_but_the_profile(secured: Secured) -> None:
    assert f"endpoint_url = {secured.url}" in (secured.home / "config").read_text()
    code, said = secured.program("awscli", "--profile", "ci", "sts", "get-caller-identity")
    assert code == 0 and "user/ci" in said, said
    assert (secured.home / "credentials").stat().st_mode & 0o777 == 0o600


def test_a_variable_that_overrides_the_new_profile_is_named(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_CA_BUNDLE", "/etc/company.pem")
    monkeypatch.setenv("AWS_ENDPOINT_URL", secured.url)
    said = secured.synod("user", "create", "proxied", "--read-only")
    assert "AWS_CA_BUNDLE is set" in said and "AWS_ENDPOINT_URL is set" not in said


def test_one_bad_name_is_one_failure_for_a_user_too(secured: Secured) -> None:
    arn, delete = define(secured.ecs, "default-old"), secured.ecs.delete_task_definitions
    secured.ecs.deregister_task_definition(taskDefinition=arn)
    assert "AccessDenied" in outcome(delete, taskDefinitions=["no name", "others:1"])
    answer = delete(taskDefinitions=["no name", arn])
    assert (len(answer["taskDefinitions"]), len(answer["failures"])) == (1, 1)


def test_strangers_are_refused_and_audited(secured: Secured) -> None:
    assert "UnrecognizedClient" in outcome(secured.client("ecs", ["any", "any"]).list_clusters)
    assert "InvalidSignature" in outcome(secured.client("ecs", [secured.team[0], "wrong"]).list_clusters)
    assert "AccessDenied" in outcome(secured.ecs.create_cluster, clusterName="db")
    entries = audited(secured.cluster.identity("api") / "audit" / "audit.log")
    assert [entry["key"] for entry in entries if entry["event"] == "refused"][-3:] == [
        "any",
        *secured.team[:1] * 2,
    ]
    assert ("login", "ci") in [(entry["event"], entry["who"]) for entry in entries]


def test_two_keys_are_removed_together_or_not_at_all(secured: Secured) -> None:
    first, second = secured.user("kay", "--read-only")[0], secured.user("kay", verb="rotate")[0]
    assert "no access key none" in secured.synod("user", "rm", "kay", "--key", first, "--key", "none", code=1)
    secured.synod("user", "rm", "kay", "--key", first, "--key", second)
    listed = secured.synod("user", "list")
    assert "kay" in listed and first not in listed and second not in listed


def test_keys_are_rotated_and_rights_changed_while_the_api_runs(secured: Secured) -> None:
    first, second = secured.user("ann", "--read-only"), secured.user("ann", verb="rotate")
    old, new = secured.client("ecs", first), secured.client("ecs", second)
    assert outcome(old.list_clusters) == outcome(new.list_clusters) == ""
    assert first[0] in secured.synod("user", "rotate", "ann", code=1)
    assert "already exists" in secured.synod("user", "create", "ann", "--admin", code=1)
    assert "named default-*" in secured.synod("user", "create", "bob", "--team", "default-2", code=1)
    assert second[0] in secured.synod("user", "list")
    assert second[1] in (secured.home / "credentials").read_text()
    secured.synod("user", "rm", "ann", "--key", first[0])
    until(lambda: "UnrecognizedClient" in outcome(old.list_clusters))
    assert "AccessDenied" in outcome(new.create_cluster, clusterName="ann")
    secured.synod("user", "update", "ann", "--team", "ann")
    until(lambda: not outcome(new.create_cluster, clusterName="ann"))
    assert "ann: " in secured.synod("blame", "cluster/ann")
    secured.synod("user", "rm", "ann")
    until(lambda: "UnrecognizedClient" in outcome(new.list_clusters))


def test_boto3_may_repeat_a_call_and_nobody_a_request(secured: Secured) -> None:
    sqs, sent = secured.client("sqs", secured.team), []
    queue = sqs.create_queue(QueueName="default-once")["QueueUrl"]
    sqs.meta.events.register("before-send", lambda request, **_: sent.append(request))
    sqs.meta.events.register(
        "needs-retry.sqs.SendMessage", lambda attempts, **_: 0.001 if attempts == 1 else None
    )
    for _ in range(5):
        sqs.send_message(QueueUrl=queue, MessageBody="the same")
    with closing(URLLib3Session(verify=str(secured.cluster.trusted))) as again:
        assert all(b"InvalidSignature" in again.send(request).content for request in sent)
    held = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["All"])["Attributes"]
    assert held["ApproximateNumberOfMessages"] == "10"


def test_apply_calls_as_the_operator_or_by_a_profile(secured: Secured) -> None:
    containers = [{"name": "main", "image": "a", "memory": 8}]
    file = secured.file("applied.json", {"family": "db-job", "containerDefinitions": containers})
    assert "user/ci is not authorized" in secured.synod("apply", file, "--profile", "ci", code=1)
    assert "db-job:1: registered" in secured.synod("apply", file)


def test_a_policy_holds_however_a_secret_is_named(secured: Secured) -> None:
    arn = secured.manager.create_secret(Name="kept", SecretString=MARKER)["ARN"]
    secured.client("ssm", secured.boss).put_parameter(Name="/kept/a", Value=MARKER, Type="String")
    resources = [arn, "arn:aws:ssm:eu-west-1:*:parameter/kept/a"]
    deny, allow = (
        secured.file(
            f"{effect}.json", {"Statement": {"Effect": effect, "Action": "*", "Resource": resources}}
        )
        for effect in ("Deny", "Allow")
    )
    denied, allowed = (
        secured.user("but", "--admin", "--policy", deny),
        secured.user("only", "--policy", allow),
    )
    no, yes = (secured.client("secretsmanager", key).get_secret_value for key in (denied, allowed))
    for name in ("kept", arn, arn[:-7], arn.replace("us-east-1:1", "eu-west-1:9")):
        assert "explicit deny" in outcome(no, SecretId=name)
        assert yes(SecretId=name)["SecretString"] == MARKER
    assert secured.client("ssm", denied).get_parameters_by_path(Path="/kept")["Parameters"] == []
    entries = audited(secured.cluster.identity("api") / "audit" / "audit.log")
    assert ("secret", "only", arn) in [(each["event"], each["who"], each.get("resource")) for each in entries]


def test_a_secrets_deny_holds_on_every_path(secured: Secured) -> None:
    name, manager, denied = "default/guarded", secured.manager, "explicit deny in a resource-based policy"
    arn = manager.create_secret(Name=name, SecretString=MARKER)["ARN"]
    container = {"command": ["true"], "secrets": [{"name": "S", "valueFrom": name}]}

    def deny(principal: object) -> None:
        statement = {"Effect": "Deny", "Principal": principal, "Action": "*", "Resource": arn}
        manager.put_resource_policy(SecretId=name, ResourcePolicy=json.dumps({"Statement": statement}))

    deny({"Service": "ecs-tasks.amazonaws.com"})
    assert denied in secured.reaches(secured.start("process", container), "STOPPED")["stoppedReason"]
    deny("*")
    assert denied in outcome(manager.get_secret_value, SecretId=arn[:-7])
    assert denied in outcome(manager.batch_get_secret_value, SecretIdList=[name])
    assert denied in outcome(secured.ecs.run_task, taskDefinition="default-job")
    assert denied in outcome(
        secured.client("secretsmanager", secured.team).delete_resource_policy, SecretId=name
    )
    assert denied in secured.synod("secret", "get", name, code=2)
    manager.delete_resource_policy(SecretId=name)
    assert manager.get_secret_value(SecretId=name)["SecretString"] == MARKER


def test_encrypted_messages_do_not_fill_the_nodes_audit_log(secured: Secured) -> None:
    sqs = secured.client("sqs", secured.team)
    url = sqs.create_queue(QueueName="default-work", Attributes={"SqsManagedSseEnabled": "true"})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody=MARKER)
    assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["Body"] == MARKER
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"MaximumMessageSize": "1048576"})
    sqs.send_message(QueueUrl=url, MessageBody=(largest := MARKER.ljust(1048576)))
    assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["Body"] == largest
    entries = [entry for log in secured.home.glob("cluster/**/audit/audit.log") for entry in audited(log)]
    decrypted = {entry["key"].partition("/")[0] for entry in entries if entry.get("what") == "Open"}
    assert "identity" in decrypted and "sqs" not in decrypted


def test_a_team_puts_log_events_over_tls(secured: Secured) -> None:
    logs, stream = secured.client("logs", secured.team), {"logGroupName": "default/app", "logStreamName": "s"}
    logs.create_log_group(logGroupName="default/app")
    logs.create_log_stream(**stream)
    logs.put_log_events(**stream, logEvents=[{"timestamp": round(time.time() * 1000), "message": "one"}])
    assert [event["message"] for event in logs.get_log_events(**stream)["events"]] == ["one"]
    logs.delete_log_group(logGroupName="default/app")


# -- roles of tasks ---------------------------------------------------------------------

IN_TASK = """
import boto3, json, os, time
session = boto3.Session(region_name="us-east-1")
told = {"key": session.get_credentials().get_frozen_credentials()[:3]}
url = os.environ.get("AWS_ENDPOINT_URL") or os.environ["SYNOD_API_URL"]
told["arn"] = session.client("sts", endpoint_url=url).get_caller_identity()["Arn"]
told["redirected"] = [name for name in os.environ if name.startswith("AWS_ENDPOINT_URL_")]
print(json.dumps(told), flush=True)
time.sleep(600)
"""
FETCH = (
    'busybox wget -qO- --header "Authorization: $AWS_CONTAINER_AUTHORIZATION_TOKEN$0"'
    " $AWS_CONTAINER_CREDENTIALS_FULL_URI"
)
FROM_AWS = """
import boto3, os, sys
from botocore.exceptions import ClientError
sqs, url = boto3.client("sqs"), sys.argv[1]
facts = [sqs.meta.region_name, boto3.client("s3").meta.endpoint_url]
facts.append(boto3.client("sts").get_caller_identity()["Arn"].split("/")[1])
facts.append(sqs.get_queue_url(QueueName=url.split("/")[-1])["QueueUrl"].startswith(sqs.meta.endpoint_url))
assert os.environ["QUEUE"] == sqs.get_queue_url(QueueName=url.split("/")[-1])["QueueUrl"]
assert boto3.client("servicediscovery").meta.config.inject_host_prefix is False
for client in (sqs, boto3.client("sqs", aws_access_key_id="any", aws_secret_access_key="any")):
    try:
        client.delete_queue(QueueUrl=url)
    except ClientError as error:
        facts.append(error.response["Error"]["Code"].removesuffix("Exception"))
for _ in range(2):
    sqs.send_message(QueueUrl=url, MessageBody=" ".join(map(str, facts)) + " " * 100_000)
"""


def python_mounts() -> tuple[list[Any], list[Any]]:
    """Return the mount points and volumes that bring this Python into the image, which has none."""
    folders = sorted({"/usr", "/lib", "/lib64", sys.prefix, sys.base_prefix})
    paths = {f"v{number}": path for number, path in enumerate(folders) if Path(path).exists()}
    return (
        [{"sourceVolume": name, "containerPath": path, "readOnly": True} for name, path in paths.items()],
        [{"name": name, "host": {"sourcePath": path}} for name, path in paths.items()],
    )


def test_an_application_from_aws_uses_its_role_without_any_settings(secured: Secured) -> None:
    iam, sqs = secured.client("iam", secured.team), secured.client("sqs", secured.team)
    name, plaintext = "default-moved", {"Bool": {"aws:SecureTransport": "false"}}
    only_tls = {**allow(["sqs:*"]), "Effect": "Deny", "Principal": "*", "Condition": plaintext}
    queue = sqs.create_queue(QueueName=name, Attributes={"Policy": json.dumps({"Statement": only_tls})})
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps(OF_TASKS))["Role"]["Arn"]
    sends = allow(["sqs:SendMessage", "sqs:GetQueueUrl"], f"arn:aws:sqs:*:*:{name}")
    iam.put_role_policy(RoleName=name, PolicyName="p", PolicyDocument=json.dumps({"Statement": sends}))
    mounts, volumes = python_mounts()
    container = {
        "command": [sys.executable, "-c", FROM_AWS, queue["QueueUrl"]],
        "environment": [
            {"name": "QUEUE", "value": queue["QueueUrl"]},
            {"name": "AWS_EC2_METADATA_DISABLED", "value": "true"},
        ],
        "memory": 256,
        "mountPoints": mounts,
    }
    task = secured.start("docker", container, taskRoleArn=role, networkMode="awsvpc", volumes=volumes)
    assert secured.reaches(task, "STOPPED")["containers"][0]["exitCode"] == 0, secured.synod("logs", task)
    [message] = sqs.receive_message(QueueUrl=queue["QueueUrl"])["Messages"]
    assert message["Body"].strip() == f"us-east-1 https://s3.amazonaws.com {name} True AccessDenied 403"


@pytest.mark.parametrize(
    ("runtime", "mode"), in_ci(1, [("docker", "bridge"), ("process", "host"), ("docker", "awsvpc")])
)
def test_boto3_in_a_task_has_the_rights_of_its_role(secured: Secured, runtime: str, mode: str) -> None:
    role = f"default-{mode}"
    secured.synod("user", "create", role, "--role", "--read-only")
    variables = {"AWS_EC2_METADATA_DISABLED": "true"}
    if runtime == "process":  # this API listens on loopback, where containers do not reach it
        variables |= {"AWS_ENDPOINT_URL": secured.url, "AWS_CA_BUNDLE": str(secured.cluster.trusted)}
    mounts, volumes = ([], []) if runtime == "process" else python_mounts()
    container = {
        "command": [sys.executable, "-c", IN_TASK],
        "memory": 256,
        "stopTimeout": 2,
        "environment": [{"name": name, "value": value} for name, value in variables.items()],
        "mountPoints": mounts,
        "logConfiguration": {"logDriver": "awslogs", "options": {"awslogs-group": f"/ecs/{role}"}},
    }
    task = secured.start(runtime, container, taskRoleArn=role, networkMode=mode, volumes=volumes)
    secured.reaches(task, "RUNNING")
    logs = secured.client("logs", secured.team)
    until(lambda: bool(logs.filter_log_events(logGroupName=f"/ecs/{role}")["events"]))
    told = json.loads(logs.filter_log_events(logGroupName=f"/ecs/{role}")["events"][0]["message"])
    assert told["arn"].endswith(f"assumed-role/{role}/{task}") and not told["redirected"]
    as_task = secured.client("ecs", told["key"])
    assert outcome(as_task.list_tasks) == ""
    assert f"assumed-role/{role}/{task} is not authorized" in outcome(as_task.stop_task, task=task)
    if mode == "bridge":
        secured.cluster.kill_agent(2)
        secured.cluster.start_agent(2)
        secured.cluster.wait_agents(DEADLINE_S)
        fetch = ("synod", "exec", task, "--", "/bin/sh", "-c", FETCH)
        until(lambda: "SecretAccessKey" in secured.program(*fetch, "")[1])
        assert "403 Forbidden" in secured.program(*fetch, "-wrong")[1]
    secured.ecs.stop_task(task=task)
    secured.reaches(task, "STOPPED")
    assert "UnrecognizedClient" in outcome(as_task.list_tasks)


def test_a_task_has_the_current_permissions_of_a_role_from_iam(secured: Secured) -> None:
    iam, logs = secured.client("iam", secured.team), secured.client("logs", secured.team)
    name, trust = "default-iam", json.dumps(OF_TASKS)
    role = iam.create_role(RoleName=name, Path="/apps/", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    unknown = {**allow(["*"]), "Condition": {"Bool": {"aws:MultiFactorAuthPresent": "true"}}}
    first, second = (
        json.dumps({"Statement": [allow([action]), unknown]})
        for action in ("ecs:ListClusters", "ecs:ListAccountSettings")
    )
    policy = iam.create_policy(PolicyName=name, PolicyDocument=first)["Policy"]["Arn"]
    iam.attach_role_policy(RoleName=name, PolicyArn=policy)
    assert f"{name}: policy {name}: Statement[1].Condition.Bool" in secured.synod("user", "list")
    container = {
        "command": [sys.executable, "-c", IN_TASK],
        "memory": 256,
        "environment": [{"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}],
        "logConfiguration": {"logDriver": "awslogs", "options": {"awslogs-group": name}},
    }
    secured.reaches(task := secured.start("process", container, taskRoleArn=role), "RUNNING")
    until(lambda: bool(logs.filter_log_events(logGroupName=name)["events"]))
    printed = json.loads(logs.filter_log_events(logGroupName=name)["events"][0]["message"])
    as_task = secured.client("ecs", printed["key"])
    assert not outcome(as_task.list_clusters) and "AccessDenied" in outcome(as_task.list_account_settings)
    iam.create_policy_version(PolicyArn=policy, PolicyDocument=second, SetAsDefault=True)
    until(lambda: "AccessDenied" in outcome(as_task.list_clusters))
    assert not outcome(as_task.list_account_settings)
    iam.update_assume_role_policy(RoleName=name, PolicyDocument=trust.replace("ecs-tasks", "ec2"))
    until(lambda: "UnrecognizedClient" in outcome(as_task.list_account_settings))
    secured.ecs.stop_task(task=task)


def test_keys_are_there_at_the_first_moment_in_a_tasks_own_network(secured: Secured) -> None:
    secured.synod("user", "create", "default-quick", "--role", "--read-only")
    container = {"command": ["sh", "-c", FETCH, ""]}
    task = secured.start("docker", container, taskRoleArn="default-quick", networkMode="awsvpc")
    assert secured.reaches(task, "STOPPED")["containers"][0]["exitCode"] == 0


def test_a_task_whose_role_does_not_exist_runs_without_keys(secured: Secured) -> None:
    command = ["sh", "-c", 'test -z "$AWS_CONTAINER_CREDENTIALS_FULL_URI"']
    task = secured.start("process", {"command": command}, taskRoleArn="arn:aws:iam::1:role/default-of-aws")
    [ended] = secured.reaches(task, "STOPPED")["containers"]
    assert ended["exitCode"] == 0 and "reason" not in ended


@pytest.mark.parametrize(
    ("script", "status"), in_ci(1, [("exec sleep 600", "RUNNING"), ("exit 1", "STOPPED")])
)
def test_a_task_without_keys_says_so(secured: Secured, script: str, status: str) -> None:
    task = secured.start("process", {"command": ["sh", "-c", script]}, taskRoleArn="default-absent")
    reason = secured.reaches(task, status)["containers"][0]["reason"]
    assert reason.startswith("NoCredentials: task role default-absent did not exist")
    assert status == "STOPPED" or "NoCredentials" in secured.synod("ps")
    secured.ecs.stop_task(task=task)


# -- secrets and exec -------------------------------------------------------------------


@pytest.mark.parametrize("runtime", ["process", "docker"])
def test_exec_finds_every_form_of_secret_in_a_task(secured: Secured, runtime: str) -> None:
    name = f"default/{runtime}"
    first = secured.manager.create_secret(Name=name, SecretString=f"{MARKER}-old")
    arn, whole = first["ARN"], json.dumps({"key": MARKER})
    secured.synod("secret", "put", name, "--value", whole)
    secured.client("ssm", secured.team).put_parameter(
        Name=f"/{name}", Value=f"{MARKER}-p", Type="SecureString"
    )
    (secured.home / "a.env").write_text(f"FILE={MARKER}-file\n")
    forms = {
        **dict.fromkeys((name, arn, arn[:-7]), whole),
        f"{arn}:key::": MARKER,
        **dict.fromkeys((f"{arn}::AWSPREVIOUS:", f"{arn}:::{first['VersionId']}"), f"{MARKER}-old"),
        **dict.fromkeys((f"/{name}", f"/{name}:1", f"arn:aws:ssm:a:1:parameter/{name}"), f"{MARKER}-p"),
    }
    container = {
        "command": ["sleep", "600"],
        "stopTimeout": 2,
        "secrets": [{"name": f"S{number}", "valueFrom": form} for number, form in enumerate(forms)],
        "environmentFiles": [{"type": "s3", "value": "arn:aws:s3:::bucket/a.env"}],
    }
    task = secured.start(runtime, container)
    secured.reaches(task, "RUNNING")
    code, said = secured.program("synod", "exec", task, "--", "sh", "-c", "env; cat; exit 3", given="typed")
    wanted = {f"S{number}={value}" for number, value in enumerate(forms.values())}
    assert code == 3 and {*wanted, f"FILE={MARKER}-file", "typed"} <= set(said.splitlines())
    log = secured.cluster.agent_folder(1 if runtime == "process" else 2) / "audit.log"
    until(lambda: audited(log)[-1]["event"] != "exec.begun")  # its client hears of the end first
    begun, ended = audited(log)[-2:]
    assert (begun["event"], begun["task"], ended["event"]) == ("exec.begun", task, "exec.ended")
    assert begun["who"].startswith("operator/") and "3" in ended["how"]
    secured.ecs.stop_task(task=task)


def test_a_team_reaches_its_own_tasks_with_nothing_but_a_key(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = secured.start("process", {"command": ["sh", "-c", "echo one; echo twö; exec sleep 600"]})
    secured.reaches(task, "RUNNING")
    secured.user("db", "--team", "db")
    secured.user("leaver", "--team", "default")
    with monkeypatch.context() as elsewhere:
        elsewhere.setenv("SYNOD_DIR", str(secured.home / "none"))
        elsewhere.setenv("AWS_PROFILE", "ci")
        much = "typed\n" * 100_000
        assert secured.program("synod", "exec", task[:8], "--", "sh", "-c", "cat; exit 3", given=much) == (
            3,
            much,
        )
        assert secured.program("synod", "logs", task[:8], "-n", "1") == (0, "twö\n")
        assert "no service none" in secured.synod("logs", "--service", "none", code=1)
        for words in (("logs", task[:8]), ("exec", "--no-tty", task[:8], "true")):
            refusal = secured.synod(*words, "--profile", "db", code=1)
            assert "user/db is not authorized" in refusal and task not in refusal
            assert "has no container x" in secured.synod(*words, "--container", "x", code=1)
    entries = audited(secured.cluster.identity("api") / "audit" / "audit.log")
    ran = [(each["who"], each["command"]) for each in entries if each["event"] == "exec.begun"]
    assert ran == [("ci", "sh -c 'cat; exit 3'")]

    with ExitStack() as stack:
        running = []
        for verb, *rest in (
            ("logs", "-f"),
            ("exec", "--tty", "--", "sh", "-c", "test -t 0 && echo one; cat"),
        ):
            command = [sys.executable, "-m", "synod", verb, "--profile", "leaver", task, *rest]
            process: Any = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            )
            stack.callback(process.kill)
            running.append(process)
        assert [each.stdout.readline().strip() for each in running] == [b"one", b"one"]
        secured.synod("user", "rm", "leaver")
        assert all(each.wait(DEADLINE_S) != 0 for each in running)
    secured.ecs.stop_task(task=task)


@pytest.mark.parametrize("runtime", in_ci(1, ["process", "docker"]))
def test_a_task_whose_secret_is_missing_says_so(secured: Secured, runtime: str) -> None:
    task = secured.start(
        runtime, {"command": ["true"], "secrets": [{"name": "A", "valueFrom": "/default/none"}]}
    )
    assert secured.reaches(task, "STOPPED")["stoppedReason"].endswith("invalid parameters: /default/none")


def test_docker_logs_in_to_a_registry_and_gets_secret_log_options(secured: Secured, docker: Dockerd) -> None:
    login = json.dumps({"username": "ann", "password": MARKER})
    arn = secured.manager.create_secret(Name="default/registry", SecretString=login)["ARN"]
    options = [{"name": "tag", "valueFrom": f"{arn}:password::"}]
    with registry() as private:
        private.authorization = f"Basic {base64.b64encode(f'ann:{MARKER}'.encode()).decode()}"
        container: dict[str, Any] = {"image": private.image("private"), "command": ["true"]}
        assert "CannotPull" in str(secured.reaches(secured.start("docker", container), "STOPPED"))
        container["repositoryCredentials"] = {"credentialsParameter": arn}
        container["logConfiguration"] = {"logDriver": "json-file", "secretOptions": options}
        (ran,) = secured.reaches(secured.start("docker", container), "STOPPED")["containers"]
        options[0]["name"] = "mode"  # the engine refuses its value, and quotes it
        refused = str(secured.reaches(secured.start("docker", container), "STOPPED"))
    assert ran.get("exitCode") == 0, ran
    assert "***" in refused and MARKER not in refused

    async def look(api: DockerApi) -> None:
        found = await api.inspect(ran["runtimeId"])
        assert found is not None and found["HostConfig"]["LogConfig"]["Config"]["tag"] == MARKER

    docker.call(look)


def test_a_service_gets_its_new_secret_and_nothing_shows_it(secured: Secured) -> None:
    seen = secured.home / "seen"
    seen.touch()
    command = ["sh", "-c", f'printf %s "$A" | sha256sum >> {seen}; exec sleep 600']
    secrets = [{"name": "A", "valueFrom": "default/followed"}]
    secured.synod("secret", "put", "default/followed", "--value", f"{MARKER}1")
    secured.ecs.create_service(
        serviceName="following",
        taskDefinition=define(secured.ecs, "default-web", container={"command": command, "secrets": secrets}),
        desiredCount=1,
        placementConstraints=[{"type": "memberOf", "expression": "attribute:runtime == process"}],
        tags=[{"key": "synod:follow-secrets", "value": "true"}],
    )
    until(lambda: hashlib.sha256(f"{MARKER}1".encode()).hexdigest() in seen.read_text())
    secured.synod("secret", "put", "default/followed", "--value", f"{MARKER}2")
    until(lambda: hashlib.sha256(f"{MARKER}2".encode()).hexdigest() in seen.read_text())
    secured.synod("snapshot", "save", str(secured.cluster.folder / "snapshot"))
    shown = secured.synod("secret", "list") + secured.synod("user", "list", "--json")
    kept = shown.encode()
    for path in secured.cluster.folder.rglob("*"):
        with suppress(OSError):  # folders, and files that were there for a moment
            kept += path.read_bytes() if path.is_file() else b""
    assert kept.count(b"default/followed") > 1
    assert [secret for secret in (MARKER, secured.boss[1], secured.team[1]) if secret.encode() in kept] == []
    secured.synod("secret", "rm", "default/followed")
    assert "default/followed" not in secured.synod("secret", "list")


# -- logs -------------------------------------------------------------------------------


def test_a_task_cannot_write_to_another_teams_log_group(secured: Secured) -> None:
    log = {"logDriver": "awslogs", "options": {"awslogs-group": "/ecs/payments"}}
    container = {"command": ["echo", "forged"], "logConfiguration": log}
    task = secured.start("docker", container)  # no team owns that group yet
    secured.reaches(task, "STOPPED")
    as_boss = secured.client("logs", secured.boss)
    assert [it["message"] for it in as_boss.filter_log_events(logGroupName="/ecs/payments")["events"]] == [
        "forged"
    ]
    owner = secured.client("logs", secured.user("payer", "--team", "payments"))
    owner.create_log_group(logGroupName="/ecs/payments")
    assert owner.filter_log_events(logGroupName="/ecs/payments")["events"] == []
    assert owner.describe_log_streams(logGroupName="/ecs/payments")["logStreams"] == []
    refusal = "Log group /ecs/payments belongs to team payments: tasks in cluster default cannot write to it"
    for ecs in (secured.ecs, secured.client("ecs", secured.boss)):
        assert refusal in outcome(ecs.run_task, taskDefinition="default-job")
        assert refusal in outcome(ecs.create_service, serviceName="s", taskDefinition="default-job")
    assert "logs:PutLogEvents" in outcome(define, ecs=secured.ecs, family="default-job", container=container)
