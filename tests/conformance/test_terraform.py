"""OpenTofu and the AWS provider, unmodified, with an access key over TLS.

Every directory of ``terraform`` is a module with the variable ``v``. All go through the stages together, so
that the provider's waits overlap. ``TERRAFORM="ecs queues"`` in the environment selects some.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import boto3
import httpx
import pytest

from cluster.kinds import Kind
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.balancer.world import certificate
from tests.conformance.tofu import SOURCES, Json, Tofu, options, resources
from tests.conformance.tofu_imports import NOT_IMPORTABLE, differences, import_id
from tests.dockerd import dockerd
from tests.support.waiting import until

pytestmark = [pytest.mark.client("opentofu"), pytest.mark.timeout(1800)]

MANUAL = Path(__file__).parents[2] / "docs/guides/from-aws.md"
MODULES = os.environ.get("TERRAFORM", "").split() or sorted(
    it.name for it in SOURCES.iterdir() if it.is_dir()
)
SERVICES = (
    "appautoscaling|batch|caller|cloudwatch|ecs|lbs?|scheduler|secretsmanager|service_discovery|sqs|sts"
    "|ssm_parameters?|iam_roles?|iam_policy|availability_zones?|internet_gateway|vpc_security_group"
    "|(default_|main_)?(vpcs?$|subnets?|security_groups?|route)|network_interfaces?$|iam_principal|iam_session"
)
"""Those of which every type is tried. ``aws_alb…`` are other names of ``aws_lb…``."""
OFFLINE = {"data.aws_cloudwatch_log_data_protection_policy_document"}
"""It makes no call, and only a refused type takes its result."""
UNENFORCED = (
    "batch-capacity",
    "batch-machines",
    "batch-security-groups",
    "exec-logs",
    "kms",
    "vpc-isolation",
)
"""What the configurations ask for, and Synod cannot give."""
KEPT = {
    *(Kind.SIGNATURE, Kind.TOKEN, Kind.TASK, Kind.ROLLOUT, Kind.LOG_GROUP_DELETION),  # until they expire
    *(Kind.JOB, Kind.JOB_STATUS, Kind.STEP, Kind.ATTEMPT),  # of ended jobs, likewise
    *(Kind.CAPACITY, Kind.INVENTORY),  # as long as their instance
    Kind.PROVIDER,  # on a scheduler's lease, until it next looks at the pool
    *(Kind.ACCOUNT, Kind.ROUTED, Kind.API_PROCESS, Kind.PUBLISHED),  # of the cluster itself
    Kind.ACCEPTANCE,
}
"""Kinds that outlive a destroy. Whether a task has stopped shows in its status."""
KEPT_KEYS = (
    Kind.SCHEDULE_GROUP.key("default").decode(),
    "sqs/size/all",
    "identity/(issued|revoked|clusters|providers)/.*",  # of processes
    "events/dispatcher/.*",
)
ADOPTED = {"aws_default_vpc": "id", "aws_default_subnet": "id", "aws_ec2_tag": "resource_id"}
"""These name parts of the default network, which stay. A part gets its record when it is first changed."""
ENDED = re.compile(r'"(status|lastStatus)": "(INACTIVE|STOPPED)"|"deregisteredAt"')


def synod(cluster: Path, *words: object, given: str = "") -> str:
    command = [sys.executable, "-m", "synod", *map(str, words), "--dir", cluster]
    return subprocess.run(command, input=given, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("cluster")
    offline = ("--pull", "prefer-cached", "--dns-upstream", "127.0.0.1:1")
    LocalCluster.create(directory, nodes=1, tls="require", agent_args=offline)
    up = "up --detach --agents 1 --schedulers 1 --balancer --healthy-after 1 --timeout 120 --runtime docker"
    up += " --dns 8600"
    with dockerd() as engine:
        try:
            synod(directory, *up.split(), "--docker-socket", engine.socket, "--api-port", *free_ports(1))
            for number in range(2):
                synod(
                    directory,
                    "secret",
                    "put",
                    f"certificate-{number}",
                    "-",
                    given=certificate(f"{number}.example"),
                )
            synod(directory, "unenforced", "accept", *UNENFORCED)
            yield directory
        finally:
            synod(directory, "down")


@pytest.fixture(scope="module")
def key(cluster: Path) -> dict[str, str]:
    return key_of(cluster, "ci", "--admin")


def key_of(cluster: Path, *user: str) -> dict[str, str]:
    """Return the variables that a CI system is given."""
    printed = synod(cluster, "user", "create", *user, "--no-profile")
    variables = dict(word.split("=", 1) for word in shlex.split(printed, comments=True) if word != "export")
    assert variables["AWS_ENDPOINT_URL"].startswith("https://")
    return variables


@pytest.fixture
def new(key, tmp_path_factory):
    return lambda *modules: Tofu(tmp_path_factory.mktemp("tofu"), key).configure(modules)


def test_apply_update_import_and_destroy(cluster, key, new):
    """A run takes minutes, so it goes on after a fault where it can, and reports them all."""
    before, tofu, faults = records(cluster), new(*MODULES), []
    try:
        for release in (1, 2):
            tofu.apply(release)
            for module in {"fargate", "tiers"}.intersection(MODULES):
                assert_answers(tofu, module, release)
            if "reports" in MODULES:
                assert_runs_a_job(key, release)
                assert_the_role_reads_the_event(key, release)
            faults += tofu.pending(release)
        faults += changes_after_import(new(*MODULES), tofu.state())
        adopted = tuple(it[ADOPTED[kind]] for _, kind, it in resources(tofu.state()) if kind in ADOPTED)
        tofu.apply(2, "-destroy")
        assert not tofu.state()["resources"]

        def left() -> list[str]:
            after = records(cluster)
            return [
                f"left: {it} {after[it]}" for it in after if it not in before and not it.endswith(adopted)
            ]

        with suppress(AssertionError):  # what stays is reported below
            until(lambda: not left(), "the machines of deleted clusters to stop")
        faults += left()
    finally:
        print(*faults, sep="\n")
    assert not faults


def test_a_release_that_is_rolled_back_fails_the_apply_with_its_reason(new):
    tofu = new()
    shutil.copy(SOURCES / "rollback.tf", tofu.directory)
    tofu.apply(1)
    done = tofu.attempt("apply", "-auto-approve", *options(2))
    assert done.returncode == 1 and "circuit breaker: tasks failed to start" in " ".join(done.stderr.split())
    tofu.apply(2, "-destroy")


def assert_answers(tofu: Tofu, module: str, release: int) -> None:
    applied = {address: attributes for address, _, attributes in resources(tofu.state())}
    url = f"http://127.0.0.1:{applied[f'module.{module}.aws_lb_listener.shop']['port']}"
    expected = f"release {release} of the shop\n"
    until(lambda: httpx.get(url, trust_env=False).text == expected, expected, ignoring=(httpx.HTTPError,))


def client(key: dict[str, str], service: str, *other_keys: str, region: str = "eu-west-1"):
    keys = other_keys or (key["AWS_ACCESS_KEY_ID"], key["AWS_SECRET_ACCESS_KEY"])
    where = {"endpoint_url": key["AWS_ENDPOINT_URL"], "verify": key["AWS_CA_BUNDLE"]}
    return closing(boto3.Session(*keys).client(service, region, **where))


def assert_runs_a_job(key: dict[str, str], release: int) -> None:
    """An event makes the module's rule submit a job, which writes to its log group."""
    with client(key, "events") as events, client(key, "batch") as batch, client(key, "logs") as logs:

        def ended() -> list[Json]:
            named = [{"name": "JOB_NAME", "values": [f"requested-{release}"]}]
            jobs = batch.list_jobs(jobQueue="reports", filters=named)["jobSummaryList"]
            return [job for job in jobs if job["status"] in ("SUCCEEDED", "FAILED")]

        def lines() -> list[str]:
            return [
                it["message"] for it in logs.filter_log_events(logGroupName="/aws/batch/reports")["events"]
            ]

        events.put_events(Entries=[{"Source": "reports", "DetailType": "requested", "Detail": "{}"}])
        until(ended, "the job's end")
        assert [job["status"] for job in ended()] == ["SUCCEEDED"], ended()
        until(lambda: f"report {release} in reports" in lines(), "the job's output")


def assert_the_role_reads_the_event(key: dict[str, str], release: int) -> None:
    """The image has no SDK, so a job prints its region and keys, and the call is made from here."""
    fetch = 'wget -qO- --header "Authorization: $AWS_CONTAINER_AUTHORIZATION_TOKEN"'
    script = f'echo keys{release} $AWS_REGION "$({fetch} $AWS_CONTAINER_CREDENTIALS_FULL_URI)"'
    overrides = {"command": ["sh", "-c", f"trap exit TERM; {script}; sleep 600 & wait"]}
    with client(key, "batch") as batch, client(key, "logs") as logs:

        def printed() -> list[Json]:
            return logs.filter_log_events(logGroupName="/aws/batch/reports", filterPattern=f"keys{release}")[
                "events"
            ]

        job = batch.submit_job(
            jobName="keys", jobQueue="reports", jobDefinition="reports", containerOverrides=overrides
        )["jobId"]
        until(printed, "the job's keys")
        _, region, text = printed()[0]["message"].split(" ", 2)
        keys = (json.loads(text)[it] for it in ("AccessKeyId", "SecretAccessKey", "Token"))
        with client(key, "sqs", *keys, region=region) as sqs:
            [message] = sqs.receive_message(QueueUrl="reports-stopped", WaitTimeSeconds=20)["Messages"]
        assert json.loads(message["Body"])["detail"]["taskArn"].startswith("arn:aws:ecs:eu-west-1:")
        batch.terminate_job(jobId=job, reason="its keys were used")
        until(lambda: batch.describe_jobs(jobs=[job])["jobs"][0]["status"] == "FAILED", "the job's end")


def changes_after_import(tofu: Tofu, state: Json) -> list[str]:
    kept = [resource for resource in state["resources"] if resource["type"] in NOT_IMPORTABLE]
    tofu.write("terraform.tfstate", json.dumps({**state, "resources": kept, "check_results": None}))
    blocks = [
        f"import {{\nto = {address}\nid = {json.dumps(import_id(kind, attributes))}\n}}\n"
        for address, kind, attributes in resources(state)
        if kind not in NOT_IMPORTABLE
    ]
    tofu.write("imports.tf", "".join(blocks))
    plan = tofu.plan(2)
    assert sum("importing" in planned["change"] for planned in plan) == len(blocks)
    applied = {address: attributes for address, _, attributes in resources(state)}
    return [line for planned in plan for line in differences(planned, applied[planned["address"]])]


def records(cluster: Path) -> dict[str, str]:
    """Return the journal's records of live resources, by key."""
    kept = "|".join([*KEPT_KEYS, *(re.sub("<.*?>", "[^/]+", kind.declared.pattern) for kind in KEPT)])
    scanned = json.loads(synod(cluster, "scan", "--json"))["records"]
    values = {it["key"]: json.dumps(it["value"]) for it in scanned if not re.fullmatch(kept, it["key"])}
    return {key: value for key, value in values.items() if not ENDED.search(value)}


def types_in(*files: Path) -> set[str]:
    blocks = re.findall(r'^(resource|data) "(aws_\w+)"', "".join(map(Path.read_text, files)), re.MULTILINE)
    return {f"data.{kind}" if mode == "data" else kind for mode, kind in blocks}


def test_other_types_are_refused_and_create_nothing(cluster, new):
    tofu, before = new(), records(cluster)
    refused = Path(shutil.copy(SOURCES / "refused.tf", tofu.directory))
    lines = tofu.attempt("apply", "-auto-approve", "-json", *options(1)).stdout.splitlines()
    errors = [it["diagnostic"] for it in map(json.loads, lines) if it["@level"] == "error"]
    assert not [it for it in errors if "not supported" not in it["summary"] + it["detail"]]
    assert {it["address"].removesuffix(".it") for it in errors} == types_in(refused)
    assert [kind for _, kind, _ in resources(tofu.state())] == ["terraform_data"]
    assert records(cluster).keys() <= before.keys()


def test_every_type_is_tried_and_in_the_manual(tmp_path):
    [schema] = json.loads(Tofu(tmp_path, {}).configure().run("providers", "schema", "-json"))[
        "provider_schemas"
    ].values()
    known = {*schema["resource_schemas"], *(f"data.{kind}" for kind in schema["data_source_schemas"])}
    working, refused = types_in(*SOURCES.glob("*/*.tf")), types_in(SOURCES / "refused.tf")
    untried = known - working - refused - OFFLINE
    assert not [it for it in untried if re.match(rf"(data\.)?aws_({SERVICES})(_|$)", it)]
    left_out = MANUAL.read_text().partition("## What to leave out")[2].partition("\n## ")[0]
    assert not refused - set(re.findall(r"`([\w.]+)`", left_out))
