"""What tasks write with ``awslogs``, read as people do: boto3, and ``synod logs`` from anywhere."""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

import boto3
import httpx
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster import keys
from synod.api.aws.errors import ApiError
from synod.api.console.routes import DATA
from synod.api.core.settings import LOGS_PATH
from synod.api.logs.patterns import matcher
from tests.api.world import KEYS, Ecs, Served, aws, define, run_synod
from tests.support.api.unenforced import accept_in
from tests.support.waiting import until

pytestmark = pytest.mark.slow


GROUP = "/ecs/web"


@pytest.fixture(scope="module")
def logs(served: Served) -> Iterator[Any]:
    config = Config(retries={"total_max_attempts": 1}, read_timeout=30)
    endpoint = f"http://{served.endpoints[0]}"
    client = boto3.client("logs", region_name="us-east-1", endpoint_url=endpoint, config=config, **KEYS)
    yield client
    client.close()


@pytest.fixture(scope="module")
def tasks(ecs: Ecs) -> list[str]:
    """Two tasks that wrote three lines each, and have ended."""
    log = {"logDriver": "awslogs", "options": {"awslogs-group": GROUP, "awslogs-stream-prefix": "web"}}
    command = ["sh", "-c", "echo one $SYNOD_TASK; echo two ERROR; printf three"]
    define(ecs, "logged", container={"command": command, "logConfiguration": log})
    started = ecs.run_task(taskDefinition="logged", count=2)["tasks"]
    ids = [task["taskArn"].rpartition("/")[2] for task in started]
    assert len(ids) == 2

    def have_ended() -> bool:
        found = ecs.describe_tasks(tasks=ids)["tasks"]
        return all(task["lastStatus"] == "STOPPED" for task in found)

    until(have_ended)
    return sorted(ids)


def test_groups_are_there_when_made_or_written_to(logs: Any, tasks: list[str]) -> None:
    [group] = logs.describe_log_groups(logGroupNamePrefix="/ecs/")["logGroups"]
    assert group["logGroupName"] == GROUP and "retentionInDays" not in group
    logs.put_retention_policy(logGroupName=GROUP, retentionInDays=7)
    assert logs.describe_log_groups(logGroupNamePattern="web")["logGroups"][0]["retentionInDays"] == 7
    assert logs.describe_log_groups(logGroupNamePattern="WEB")["logGroups"] == []
    names = [f"made/{number}" for number in range(3)]
    for name in names:
        logs.create_log_group(logGroupName=name, tags={"of": "mine"})
    pages = logs.get_paginator("describe_log_groups").paginate(
        logGroupNamePrefix="made/", PaginationConfig={"PageSize": 2}
    )
    assert [group["logGroupName"] for page in pages for group in page["logGroups"]] == names
    for call, wrong, code in (
        (logs.create_log_group, {"logGroupName": names[0]}, "ResourceAlreadyExistsException"),
        (
            logs.put_retention_policy,
            {"logGroupName": GROUP, "retentionInDays": 8},
            "InvalidParameterException",
        ),
        (
            logs.put_retention_policy,
            {"logGroupName": "none", "retentionInDays": 7},
            "ResourceNotFoundException",
        ),
        (logs.describe_log_streams, {"logGroupName": "none"}, "ResourceNotFoundException"),
        (logs.get_log_events, {"logGroupName": GROUP, "logStreamName": "x"}, "ResourceNotFoundException"),
    ):
        with pytest.raises(ClientError) as error:
            call(**wrong)
        assert error.value.response["Error"]["Code"] == code
    for name in names:
        logs.delete_log_group(logGroupName=name)
    assert logs.describe_log_groups(logGroupNamePrefix="made/")["logGroups"] == []


def test_a_stream_is_read_forward_and_back_to_its_ends(logs: Any, tasks: list[str]) -> None:
    found = logs.describe_log_streams(logGroupName=GROUP, orderBy="LastEventTime", descending=True)
    assert sorted(stream["logStreamName"] for stream in found["logStreams"]) == [
        f"web/main/{task}" for task in tasks
    ]
    stream = {"logGroupName": GROUP, "logStreamName": f"web/main/{tasks[0]}"}
    seen, token = [], None
    while True:
        more: dict[str, str] = {"nextToken": token} if token else {}
        answer = logs.get_log_events(**stream, startFromHead=True, limit=2, **more)
        if answer["nextForwardToken"] == token:
            break
        seen += [event["message"] for event in answer["events"]]
        token = answer["nextForwardToken"]
    assert seen == [f"one {tasks[0]}", "two ERROR", "three"]
    newest = logs.get_log_events(**stream, limit=2)
    assert [event["message"] for event in newest["events"]] == ["two ERROR", "three"]
    before = logs.get_log_events(**stream, nextToken=newest["nextBackwardToken"])
    assert [event["message"] for event in before["events"]] == [f"one {tasks[0]}"]
    first = logs.get_log_events(**stream, nextToken=before["nextBackwardToken"])
    assert first["events"] == [] and first["nextBackwardToken"] == before["nextBackwardToken"]


def test_lines_of_all_streams_are_filtered(logs: Any, tasks: list[str]) -> None:
    pages = logs.get_paginator("filter_log_events").paginate(
        logGroupName=GROUP, interleaved=True, PaginationConfig={"PageSize": 1}
    )
    events = [event for page in pages for event in page["events"]]
    assert len({event["eventId"] for event in events}) == len(events) == 6
    assert events == sorted(events, key=lambda event: event["timestamp"])
    chosen = logs.filter_log_events(
        logGroupName=GROUP, logStreamNames=[f"web/main/{tasks[1]}"], filterPattern="ERROR -one"
    )
    assert [event["message"] for event in chosen["events"]] == ["two ERROR"]
    assert chosen["events"][0] in events, "an event is the same whoever asks"
    late = logs.filter_log_events(logGroupName=GROUP, startTime=events[-1]["timestamp"] + 1)
    assert late["events"] == []


def test_lines_are_filtered_newest_first_and_up_to_the_end_time(logs: Any, tasks: list[str]) -> None:
    events = logs.filter_log_events(logGroupName=GROUP)["events"]
    pages = logs.get_paginator("filter_log_events").paginate(
        logGroupName=GROUP, startFromHead=False, PaginationConfig={"PageSize": 1}
    )
    assert [event for page in pages for event in page["events"]] == events[::-1]
    assert logs.filter_log_events(logGroupName=GROUP, endTime=events[-1]["timestamp"])["events"] == events


def logged(ecs: Ecs, group: str, script: str, **options: str) -> tuple[str, dict[str, str]]:
    """Run a task; return its id, and what names its stream."""
    log = {
        "logDriver": "awslogs",
        "options": {"awslogs-group": group, "awslogs-stream-prefix": "p", **options},
    }
    arn = define(ecs, group, container={"command": ["sh", "-c", script], "logConfiguration": log})
    task = ecs.run_task(taskDefinition=arn)["tasks"][0]["taskArn"].rpartition("/")[2]
    return task, {"logGroupName": group, "logStreamName": f"p/main/{task}"}


def wait_for(ecs: Ecs, task: str, status: str) -> None:
    until(lambda: ecs.describe_tasks(tasks=[task])["tasks"][0]["lastStatus"] == status)


@pytest.mark.long
def test_more_than_a_tasks_own_files_hold_is_kept(ecs: Ecs, logs: Any) -> None:
    task, stream = logged(ecs, "keep", "seq -f '%01000g' 25000")
    wait_for(ecs, task, "STOPPED")
    seen, more = list[int](), dict[str, str]()
    while events := (answer := logs.get_log_events(**stream, startFromHead=True, **more))["events"]:
        seen += [int(event["message"]) for event in events]
        more = {"nextToken": answer["nextForwardToken"]}
    assert seen == list(range(1, 25001))
    pages = list(logs.get_paginator("filter_log_events").paginate(logGroupName="keep", filterPattern="24999"))
    assert [len(page["events"]) for page in pages] == [0, 0, 0, 1], "a page searches only so much"


def test_a_regular_expression_searches_a_bounded_part_in_each_page(ecs: Ecs, logs: Any) -> None:
    task, _ = logged(ecs, "search", "seq -f '%01000g' 2500")
    wait_for(ecs, task, "STOPPED")
    paginator = logs.get_paginator("filter_log_events")
    pages = list(paginator.paginate(logGroupName="search", filterPattern="%[1-9]00$%"))
    found = [int(event["message"]) for page in pages for event in page["events"]]
    assert found == [number for number in range(100, 2501, 100) if number % 1000]
    assert len(pages) > 4


def test_lines_are_joined_or_the_pattern_is_refused(ecs: Ecs, logs: Any) -> None:
    script = r"printf 'INFO a\nERROR b\n  at x\n  at y\nINFO c\n'"
    task, stream = logged(ecs, "trace", script, **{"awslogs-multiline-pattern": "^(INFO|ERROR)"})
    wait_for(ecs, task, "STOPPED")
    messages = [event["message"] for event in logs.get_log_events(**stream)["events"]]
    assert messages == ["INFO a", "ERROR b\n  at x\n  at y", "INFO c"]
    with pytest.raises(ClientError, match="Container main: awslogs-multiline-pattern is invalid"):
        logged(ecs, "trace", script, **{"awslogs-multiline-pattern": "(INFO"})


def test_an_undecodable_record_is_neither_deleted_nor_overwritten(served: Served, logs: Any) -> None:
    def synod(*words: str) -> None:
        run_synod(served, *words).check_returncode()

    key = keys.log_group("garbled").decode()
    synod("put", key, "not a record")
    for call, more in (
        (logs.delete_log_group, {}),
        (logs.put_retention_policy, {"retentionInDays": 7}),
        (logs.list_tags_log_group, {}),
    ):
        with pytest.raises(ClientError, match=f"{key} is invalid"):
            call(logGroupName="garbled", **more)
    assert logs.describe_log_streams(logGroupName="garbled")["logStreams"] == []
    synod("del", "--force", key)
    logs.create_log_group(logGroupName="garbled")


def test_a_deleted_group_loses_its_lines_unless_it_is_protected(served: Served, ecs: Ecs, logs: Any) -> None:
    logs.create_log_group(logGroupName="gone", deletionProtectionEnabled=True)
    task, stream = logged(ecs, "gone", "echo secret")
    wait_for(ecs, task, "STOPPED")
    with pytest.raises(ClientError, match="Log group gone has deletion protection enabled"):
        logs.delete_log_group(logGroupName="gone")
    assert len(logs.get_log_events(**stream)["events"]) == 1
    [folder] = served.cluster.folder.glob(f"**/logs/{task}.main")
    size = (folder / "0.log").stat().st_size

    def shown() -> list[bool]:
        """Whether the API's route for `synod logs`, the console and `synod logs` show the line."""
        routes = LOGS_PATH, f"{DATA}logs"
        asked = {"cluster": "default", "id": task}
        texts = [
            httpx.get(f"http://{served.endpoints[0]}{route}", params=asked, trust_env=False, timeout=60)
            .raise_for_status()
            .text
            for route in routes
        ]
        for options in ("--since", "1d"), ():
            done = run_synod(served, "logs", task, *options)
            done.check_returncode()
            texts.append(done.stdout)
        return ["secret" in text for text in texts]

    assert shown() == [True] * 4
    logs.put_log_group_deletion_protection(logGroupIdentifier="gone", deletionProtectionEnabled=False)
    logs.delete_log_group(logGroupName="gone")
    assert shown() == [False] * 4
    assert logs.describe_log_groups(logGroupNamePrefix="gone")["logGroups"] == []
    with pytest.raises(ClientError, match="log group does not exist"):
        logs.get_log_events(**stream)
    logs.create_log_group(logGroupName="gone")
    assert logs.describe_log_streams(logGroupName="gone")["logStreams"] == []
    until(lambda: (folder / "0.log").stat().st_size < size)


def test_a_groups_parameters_take_effect_or_are_refused(served: Served, logs: Any, tasks: list[str]) -> None:
    def names(**filters: Any) -> list[str]:
        return [group["logGroupName"] for group in logs.describe_log_groups(**filters)["logGroups"]]

    logs.create_log_group(logGroupName="cold", logGroupClass="INFREQUENT_ACCESS")
    assert names(logGroupClass="INFREQUENT_ACCESS") == ["cold"]
    assert "cold" not in names(logGroupClass="STANDARD")
    arn = logs.describe_log_groups(logGroupNamePrefix="cold")["logGroups"][0]["logGroupArn"]
    assert names(logGroupIdentifiers=[GROUP, arn, "none"]) == [GROUP, "cold"]
    assert "cold" in names(includeLinkedAccounts=True, accountIdentifiers=[arn.split(":")[4]])
    assert names(includeLinkedAccounts=True, accountIdentifiers=["9" * 12]) == []
    assert names(logGroupIdentifiers=[GROUP, arn], logGroupNamePrefix="co") == ["cold"]
    accept_in(served.cluster, "kms")
    logs.create_log_group(logGroupName="keyed", kmsKeyId="key")
    assert logs.describe_log_groups(logGroupNamePrefix="keyed")["logGroups"][0]["kmsKeyId"] == "key"


def test_a_groups_tags_are_limited_and_listed(logs: Any) -> None:
    full = {f"k{number}": "v" for number in range(50)}
    with pytest.raises(ClientError, match="at most 50 tags"):
        logs.create_log_group(logGroupName="tagged", tags={**full, "one": "more"})
    logs.create_log_group(logGroupName="tagged", tags=full)
    arn = logs.describe_log_groups(logGroupNamePrefix="tagged")["logGroups"][0]["logGroupArn"]
    with pytest.raises(logs.exceptions.TooManyTagsException):
        logs.tag_resource(resourceArn=arn, tags={"one": "more"})
    logs.untag_resource(resourceArn=arn, tagKeys=[*full][2:])
    logs.untag_log_group(logGroupName="tagged", tags=["k1"])
    logs.tag_resource(resourceArn=arn, tags={"a": "1"})
    logs.tag_log_group(logGroupName="tagged", tags={"b": "2"})
    assert logs.list_tags_for_resource(resourceArn=arn)["tags"] == {"k0": "v", "a": "1", "b": "2"}
    assert logs.list_tags_log_group(logGroupName="tagged")["tags"] == {"k0": "v", "a": "1", "b": "2"}
    with pytest.raises(logs.exceptions.ResourceNotFoundException):
        logs.tag_resource(resourceArn=f"{arn}-not", tags={"a": "1"})


def test_synod_logs_reads_a_service_and_since(served: Served, ecs: Ecs, tasks: list[str]) -> None:
    command = ["sh", "-c", "printf 'up \\033[31m\\n'; sleep 1000"]
    define(ecs, "talks", container={"command": command})
    ecs.create_service(serviceName="talks", taskDefinition="talks", desiredCount=2)
    ecs.create_service(serviceName="mute", taskDefinition="talks", desiredCount=0)
    synod = partial(run_synod, served, "logs")
    try:
        until(lambda: synod("--service", "talks").stdout.count(" main | up \x1b[31m\n") == 2)
        assert synod("--service", "talks", "--service", "mute").stdout.count(" main | up ") == 2
        ecs.delete_service(service="mute")
        done = synod(tasks[0], "--since", "1d", "--lines", "2")
        assert (done.returncode, done.stdout, done.stderr) == (0, "two ERROR\nthree\n", "")
        assert synod("--service", "none").returncode == 1
        assert synod(tasks[0], "--since", "yesterday").returncode == 64
        assert synod().returncode == synod(tasks[0], "--service", "talks").returncode == 64
    finally:
        ecs.delete_service(service="talks", force=True)


@pytest.mark.long
def test_the_cli_of_aws_reads_them(served: Served, tasks: list[str]) -> None:
    said = aws(served, "filter-log-events", "--log-group-name", GROUP, "--output", "text", service="logs")
    assert said.count("two ERROR") == 2


@pytest.mark.parametrize(
    ("pattern", "fits"),
    [
        ("", True),
        ("GET 200", True),
        ("GET 500", False),
        ('"GET /a b"', True),
        ('"GET b"', False),
        ("?500 ?200", True),
        ("?500 ?404", False),
        ("GET -200", False),
        ('-"/x y" GET', True),
        ('"\\"quoted\\""', True),
        (r"%^GET /. b \d{3}%", True),
        ("%^200%", False),
        ("?%G.T% ?x", True),
        ("GET -%2[0-9]+%", False),
    ],
)
def test_a_pattern_of_words(pattern: str, fits: bool) -> None:
    assert matcher(pattern)('GET /a b 200 "quoted"') is fits


@pytest.mark.parametrize("pattern", ["{ $.level }", "[a, b]", "%x(%", r"%(a)\1%", '"open', 'a"b'])
def test_other_patterns_are_refused(pattern: str) -> None:
    with pytest.raises(ApiError, match="Invalid filter pattern"):
        matcher(pattern)


def test_a_stream_outlives_its_task(served, ecs, logs, tmp_path):
    """An agent that forgets its stopped tasks at once keeps what they wrote, as long as the group says."""
    command = [sys.executable, "-m", "synod", "agent", "--endpoints", ",".join(served.cluster.endpoints)]
    command += ["--dir", str(tmp_path), "--cpu", "128", "--memory", "128", "--attributes", "forgets=yes"]
    agent = subprocess.Popen([*command, "--keep-stopped-hours", "0"], stderr=subprocess.DEVNULL)
    try:
        log = {"logDriver": "awslogs", "options": {"awslogs-group": "kept", "awslogs-stream-prefix": "night"}}
        container = {"command": ["echo", "it was cold"], "logConfiguration": log}
        define(ecs, "nightly", container=container)
        only = [{"type": "memberOf", "expression": "attribute:forgets == yes"}]
        there = "attribute:forgets == yes and agentConnected == true"
        until(lambda: ecs.list_container_instances(filter=there)["containerInstanceArns"])
        [task] = ecs.run_task(taskDefinition="nightly", placementConstraints=only)["tasks"]
        until(lambda: ecs.describe_tasks(tasks=[task["taskArn"]])["failures"])
        until(lambda: not any((tmp_path / "tasks").iterdir()), "the agent removes the task's directory")
        name = f"night/main/{task['taskArn'].rpartition('/')[2]}"
        assert [group["logGroupName"] for group in logs.describe_log_groups()["logGroups"]].count("kept") == 1
        [stream] = logs.describe_log_streams(logGroupName="kept")["logStreams"]
        assert stream["logStreamName"] == name and stream["storedBytes"] > 0
        events = logs.get_log_events(logGroupName="kept", logStreamName=name)["events"]
        assert [event["message"] for event in events] == ["it was cold"]
        found = logs.filter_log_events(logGroupName="kept", filterPattern="cold")["events"]
        assert [event["logStreamName"] for event in found] == [name]
        ecs.deregister_container_instance(containerInstance=task["containerInstanceArn"])
        agent.wait(20)
        assert logs.get_log_events(logGroupName="kept", logStreamName=name)["events"] == events
    finally:
        agent.terminate()
        agent.wait(20)
        for arn in ecs.list_container_instances(filter="attribute:forgets == yes")["containerInstanceArns"]:
            ecs.deregister_container_instance(containerInstance=arn, force=True)


def test_pushed_events_are_read_beside_tasks_streams(logs: Any, tasks: list[str]) -> None:
    stream, now_ms = {"logGroupName": GROUP, "logStreamName": "host/app.py"}, round(time.time() * 1000)
    logs.create_log_stream(**stream)
    largest = "é" * (2**19 - 13)  # three times as long in JSON
    for message in ("pushed ERROR", largest):
        logs.put_log_events(**stream, logEvents=[{"timestamp": now_ms, "message": message}])
    assert logs.get_log_events(**stream, limit=1)["events"][0]["message"] == largest
    found = logs.filter_log_events(logGroupName=GROUP, filterPattern="ERROR")["events"]
    assert [event["message"] for event in found] == ["two ERROR", "two ERROR", "pushed ERROR"]
    logs.delete_log_stream(**stream)
    stream["logStreamName"] = f"web/main/{tasks[0]}"
    with pytest.raises(ClientError, match="ResourceAlreadyExists"):
        logs.create_log_stream(**stream)
    with pytest.raises(ClientError, match="not supported for a task's stream"):
        logs.delete_log_stream(**stream)


def test_a_metric_filter_counts_a_tasks_lines_and_pushed_ones(logs: Any, ecs: Ecs, served: Served) -> None:
    group, began = {"logGroupName": "counted"}, time.time()
    metric = {"metricNamespace": "counted", "metricName": "errors", "metricValue": "1"}
    logs.create_log_group(**group)
    logs.put_metric_filter(**group, filterName="f", filterPattern="ERROR", metricTransformations=[metric])
    logs.create_log_stream(**group, logStreamName="s")
    logs.put_log_events(
        **group, logStreamName="s", logEvents=[{"timestamp": int(began * 1000), "message": "ERROR"}]
    )
    log = {"logDriver": "awslogs", "options": {"awslogs-group": "counted"}}
    command = ["sh", "-c", "echo ERROR; echo fine; echo ERROR"]
    define(ecs, "counted", container={"command": command, "logConfiguration": log})
    ecs.run_task(taskDefinition="counted")
    query = {"Namespace": "counted", "MetricName": "errors", "Statistics": ["Sum"], "Period": 600}
    query |= {"StartTime": began, "EndTime": began + 600}
    other = f"http://{served.endpoints[1]}"
    with closing(boto3.client("cloudwatch", region_name="us-east-1", endpoint_url=other, **KEYS)) as metrics:
        until(lambda: sum(it["Sum"] for it in metrics.get_metric_statistics(**query)["Datapoints"]) == 3)
    logs.delete_log_group(**group)
