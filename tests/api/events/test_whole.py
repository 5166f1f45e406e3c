"""Real processes that require TLS and enforce roles, with boto3, the commands, and the example."""

import base64
import hmac
import json
import runpy
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing

import boto3
import httpx
import pytest
import trio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest

from cluster.alarms import built_in
from cluster.feed import follow
from journal.client import connect
from synod.cli.app import run
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.api.events.receiver import receiver
from tests.api.world import ALONE, DEADLINE_S, ROOT, define
from tests.support.waiting import until

pytestmark = pytest.mark.slow


EXAMPLE = ROOT / "docs/examples/chat.py"
LOOPBACK = ("--network", "127.0.0.1/32")


@pytest.fixture
def cluster(tmp_path):
    made = LocalCluster.create(
        tmp_path / "cluster",
        nodes=1,
        agents=1,
        schedulers=1,
        api_port=free_ports(1)[0],
        node_args=ALONE,
        agent_args=("--task-subnet", "off"),
        tls="require",
    )
    try:
        made.start()
        made.wait_ready(DEADLINE_S)
        made.start_api()
        made.wait_agents(DEADLINE_S)
        wait_api(made, DEADLINE_S)
        yield made
    finally:
        made.stop()


@pytest.fixture
def synod(cluster, capfd):
    def command(*words, code=0):
        capfd.readouterr()
        ended = run([*words, "--dir", str(cluster.folder)])
        out, err = capfd.readouterr()
        assert ended == code, err
        return err if code else out

    return command


@pytest.fixture
def aws(cluster, synod, tmp_path, monkeypatch):
    """An administrator's session, whose clients are closed at the end."""
    for name in ("CONFIG_FILE", "SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(f"AWS_{name}", str(tmp_path / name))
    key = json.loads(synod("user", "create", "me", "--admin", "--json"))
    session = boto3.Session(key["access_key_id"], key["secret_access_key"], region_name="us-east-1")
    where = {"endpoint_url": f"https://{cluster.api_endpoint}", "verify": str(cluster.trusted)}
    with ExitStack() as stack:
        monkeypatch.setattr(
            boto3, "client", lambda name: stack.enter_context(closing(session.client(name, **where)))
        )
        yield session


def stream(cluster, aws, query):
    request = AWSRequest("GET", f"https://{cluster.api_endpoint}/_synod/events?{query}")
    if aws:
        SigV4Auth(aws.get_credentials(), "events", "us-east-1").add_auth(request)
    trust = ssl.create_default_context(cafile=cluster.trusted)
    return httpx.stream(
        "GET", request.url, headers=dict(request.headers), verify=trust, timeout=DEADLINE_S, trust_env=False
    )


def test_the_page_shows_the_example():
    assert EXAMPLE.read_text() in (ROOT / "docs/guides/events.md").read_text()


def test_a_failed_deployment_reaches_a_chat_a_queue_a_task_and_all_readers(cluster, synod, aws, tmp_path):
    ecs, events, sqs = map(boto3.client, ("ecs", "events", "sqs"))
    with receiver() as (port, chat), receiver() as (other_port, audit):
        url = f"http://127.0.0.1:{port}/the-token"
        assert "--network" in synod("webhook", "add", "chat", url, code=64)
        secret = json.loads(synod("webhook", "add", "chat", url, *LOOPBACK, "--json"))["secret"]
        assert "already" in synod("webhook", "add", "chat", url, *LOOPBACK, code=1)
        assert "the-token" not in synod("webhook", "list") + synod("get", "webhook/chat")
        runpy.run_path(str(EXAMPLE))

        gone = json.loads(
            synod("webhook", "add", "audit", f"http://127.0.0.1:{other_port}/410", *LOOPBACK, "--json")
        )
        queue = sqs.create_queue(QueueName="q")["QueueUrl"]
        touch = define(ecs, "touch", container={"command": ["touch", str(tmp_path / "ran")]})
        targets = [
            {"Id": "audit", "Arn": gone["arn"]},
            {"Id": "queue", "Arn": "arn:aws:sqs:us-east-1:123456789012:q"},
            {
                "Id": "task",
                "Arn": ecs.list_clusters()["clusterArns"][0],
                "EcsParameters": {"TaskDefinitionArn": touch},
            },
        ]
        assert events.put_targets(Rule="failed-deployments", Targets=targets)["FailedEntryCount"] == 0

        with stream(cluster, aws, "type=deployment") as live:
            ecs.create_service(
                serviceName="web",
                taskDefinition=define(ecs, "web", container={"command": ["/no/such/program"]}),
                desiredCount=3,
                deploymentConfiguration={"deploymentCircuitBreaker": {"enable": True, "rollback": False}},
            )
            failure = next(json.loads(line) for line in live.iter_lines() if "FAILED" in line)

        path, headers, body = chat.get(timeout=DEADLINE_S)
        text = f"Deployment of {failure['resources'][0]} failed. {failure['detail']['reason']}"
        assert (path, json.loads(body)) == ("/the-token", {"text": text})
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
        assert headers["webhook-signature"] == f"v1,{base64.b64encode(digest).decode()}"
        (message,) = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20)["Messages"]
        assert json.loads(message["Body"]) == failure
        until((tmp_path / "ran").exists)

        _, headers, body = audit.get(timeout=DEADLINE_S)
        assert headers["content-type"] == "application/cloudevents+json"
        assert (
            json.loads(body).items()
            >= {"specversion": "1.0", "id": failure["id"], "data": failure["detail"]}.items()
        )
        until(lambda: "returned 410" in synod("undelivered"))
        synod("webhook", "rm", "audit")
        assert "retried: 1" in synod("undelivered", "--retry")
        until(lambda: "audit does not exist" in synod("undelivered", "--json"))
        assert "dropped: 1" in synod("undelivered", "--drop")
        assert chat.empty() and audit.empty()

    with stream(cluster, aws, "after=0&follow=false") as past, stream(cluster, None, "") as stranger:
        assert synod("events", "--json").startswith(past.read().decode()) and failure["id"] in past.text
        assert stranger.status_code == 403
    assert len(synod("events", "--since", "2h", "--service", "web", "--type", "deployment").splitlines()) == 2
    assert not synod("events", "--after", failure["position"], "--type", "deployment")
    command = ("events", "-f", "--since", "1h", "--type", "custom", "--dir", cluster.folder)
    with subprocess.Popen([sys.executable, "-m", "synod", *command], stdout=subprocess.PIPE) as follower:
        try:
            for name in ("first", "second"):
                events.put_events(Entries=[{"Source": "me", "DetailType": name, "Detail": "{}"}])
                assert follower.stdout.readline().decode().endswith(f"me: {name}\n")
        finally:
            follower.kill()
    with pytest.raises(events.exceptions.InvalidEventPatternException):
        events.put_rule(Name="bad", EventPattern="{}")
    alarms_reach_a_chat(cluster, synod)


def alarms_reach_a_chat(cluster, synod):
    async def report(*problems):
        async with connect(cluster.endpoints, **cluster.terms) as journal, follow(journal) as feed:
            for problem in problems:
                while offers := built_in.report(feed.state, "test", problem, 1.0):
                    await journal.offer_many(offers)
                    await feed.reached(await journal.revision())

    with receiver() as (port, chat):
        add = "webhook", "add", "ops", f"http://127.0.0.1:{port}/ops", *LOOPBACK, "--alarms"
        assert "cannot be combined" in synod(*add, "--ping", code=64)
        for use in ("ping", "alarms"):
            synod(*add[:-1], f"--{use}", "--replace")
            synod(*add[:-1], "--replace")
            assert use in synod("webhook", "list").split()
        trio.run(report, '"a" & <!channel>', "")
        texts = iter(lambda: json.loads(chat.get(timeout=DEADLINE_S)[2])["text"], None)
        ours = (text for text in texts if "synod:test" in text)
        assert next(ours) == 'ALARM synod:test: "a" &amp; &lt;!channel&gt;'
        assert next(ours) == f"OK synod:test: {built_in.RESOLVED}"
    synod("webhook", "rm", "ops")
    assert not boto3.client("events").list_rules(NamePrefix="synod.")["Rules"]
