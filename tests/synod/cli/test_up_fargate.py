"""A FARGATE service in a new cluster under `synod up --tls require`, from its first machine to its last."""

import json
import os
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

import boto3
import pytest

from cluster.access.roles import BINDINGS
from cluster.kinds import Kind
from cluster.records.pools import JOIN_TIMEOUT_S_DEFAULT
from cluster.records.providers import Provider
from journal import sync
from journal.offers import prefix_range
from journal.security.records import TOKENS, read_token
from schedulers.pools.provider_plan import Timing
from synod.local import LocalCluster, LocalClusterError
from synod.local.plan import SCHEDULER
from synod.local.provider import LOCAL_MACHINES_MAX, LocalProvider, confining_runtime
from synod.local.state import free_ports
from tests.support.api.tenants import allowing
from tests.support.aws import client
from tests.support.paced import until
from tests.synod.cli.conftest import FAST, Synod

pytestmark = pytest.mark.system


COMMAND = ["sh", "-c", "echo hello; exec sleep 3600"]
AWSLOGS = {"logDriver": "awslogs", "options": {"awslogs-group": "own", "awslogs-stream-prefix": "it"}}
DEFINITION = {
    "family": "own",
    "networkMode": "awsvpc",
    "requiresCompatibilities": ["FARGATE"],
    "cpu": "256",
    "memory": "512",
    "containerDefinitions": [
        {"name": "main", "image": "busybox", "command": COMMAND, "logConfiguration": AWSLOGS},
        {"name": "plain", "image": "busybox", "command": COMMAND},
    ],
}
SERVICE = {
    "serviceName": "own",
    "taskDefinition": "own",
    "launchType": "FARGATE",
    "desiredCount": 1,
    "networkConfiguration": {"awsvpcConfiguration": {"subnets": ["subnet-01234567"]}},
}
OFTEN = {"Delay": 0.1, "MaxAttempts": 1200}


def test_it_just_starts_and_its_machine_goes_with_the_cluster(synod: Synod, tmp_path: Path) -> None:
    cluster = LocalCluster.create(
        tmp_path / "c", nodes=1, agents=1, schedulers=1, api_port=free_ports(1)[0], node_args=FAST
    )
    here = "--dir", str(cluster.folder)
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        assert synod("up", "--detach", "--no-detect", "--tls", "require", *here).code == 0
        ecs = stack.enter_context(closing(client(cluster)))

        def counts() -> tuple[int, int]:
            [own] = ecs.describe_clusters(clusters=["own"])["clusters"]
            return own["runningTasksCount"], own["pendingTasksCount"]

        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            journal.put(BINDINGS + f"scheduler/{SCHEDULER}1".encode(), b"default own")
        began = int(time.time())
        ecs.register_task_definition(**DEFINITION)
        ecs.create_cluster(clusterName="own")
        ecs.create_service(cluster="own", **SERVICE)
        until(lambda: counts() == (1, 0))
        [plan] = cluster.pool_agents
        instance = cluster.instance_of(plan.agent)
        described = json.loads(LocalProvider.load(cluster.folder).describe("other"))
        assert described["machinesMax"] == LOCAL_MACHINES_MAX - 1
        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            [(_, record)] = journal.scan(*prefix_range(Kind.PROVIDER.key("FARGATE"))).items
            assert Provider.unpack(record.value).clusters == ("default", "own")
            revisions = range(journal.revision(), 0, -1)
            _, token = next(it for at in revisions for it in journal.scan(*prefix_range(TOKENS), at=at).items)
            assert read_token(token.value).expires_s >= began + Timing().change_s + JOIN_TIMEOUT_S_DEFAULT

        processes = cluster.tasks()
        assert plan.name in synod("down", "--json", *here).json["stopped"]
        assert processes and not any(each.alive for each in processes)
        with pytest.raises(LocalClusterError, match="is down"):
            LocalProvider.load(cluster.folder).start_machine("own", "FARGATE", "late", "")
        assert f"{plan.name} is not running" in synod("kill", plan.machine, *here).err
        assert synod("up", "--detach", "--no-detect", *here).code == 0
        until(cluster.tasks)
        pid = cluster.running()[plan.name]
        LocalProvider.load(cluster.folder).start_machine("own", "FARGATE", plan.machine, "")
        assert cluster.pool_agents == [plan] and cluster.running()[plan.name] == pid

        cloudwatch = stack.enter_context(closing(client(cluster, "logs")))

        def events() -> list[dict]:
            return cloudwatch.filter_log_events(logGroupName="own")["events"]

        until(lambda: len(events()) == 2)
        written = events()
        task = written[-1]["logStreamName"].rpartition("/")[2]
        show = "logs", task, "--cluster-name", "own", *here
        until(lambda: synod(*show).out.count("hello") == 2)

        ecs.delete_service(cluster="own", service="own", force=True)
        ecs.get_waiter("services_inactive").wait(cluster="own", services=["own"], WaiterConfig=OFTEN)
        assert ecs.list_container_instances(cluster="own")["containerInstanceArns"]
        assert ecs.delete_cluster(cluster="own")["cluster"]["status"] == "INACTIVE"
        until(lambda: not cluster.pool_agents)
        assert plan.name not in cluster.running() and not cluster.agent_folder(plan.agent).exists()
        assert events() == written and synod(*show).out.count("hello") == 2
        states = {it["who"]: it["state"] for it in synod("ca", "list", "--json", *here).json["identities"]}
        assert states[f"agent/{instance}"] == "revoked"
        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            assert not journal.scan(*prefix_range(TOKENS)).items
            assert journal.get(f"identity/clusters/agent/{instance}".encode()).value == b"own"
    assert "agent.failed" not in cluster.log(plan.name).read_text()
    logs = [*cluster.folder.glob("logs/*.log"), *cluster.folder.glob("node-1/audit/*")]
    assert not any("synod-agent-" in each.read_text() or "may not" in each.read_text() for each in logs)


def test_no_team_gets_the_owners_account(synod: Synod, monkeypatch) -> None:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        home.chmod(0o755)  # or the directory alone would hide the keys
        monkeypatch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        cluster = LocalCluster.create(
            home / "c", nodes=1, schedulers=1, api_port=free_ports(1)[0], node_args=FAST
        )
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        stack.callback(cluster.stop)
        up = "up", "--detach", "--no-detect", "--tls", "require"
        assert synod(*up).code == 0
        for user, team in (("early", "default"), ("ci", "web")):
            assert synod("user", "create", user, "--team", team).code == 0
        refused = synod("service", "create", "default-s", "--detach", "--profile", "early", "--", "true")
        assert refused.code and "as its owner" in refused.err, "no agent has registered yet"
        assert synod(*up, "--agents", "1").code == 0

        refused = synod("run", "--profile", "early", "--", "true")
        assert refused.code and "no team can own that cluster" in refused.err, refused
        (home / "ecs.json").write_text(json.dumps(allowing("ecs:*").document))
        assert synod("user", "create", "wide", "--policy", str(home / "ecs.json")).code == 0
        refused = synod("run", "--profile", "wide", "--", "true")
        assert refused.code and "only an administrator" in refused.err, refused

        session = boto3.Session(profile_name="ci")
        ecs = stack.enter_context(closing(session.client("ecs", verify=str(cluster.trusted))))
        ecs.create_cluster(clusterName="web")
        script = f"test $(id -u) != {os.geteuid()} && ! test -r {cluster.identity() / 'identity.pem'}"
        main = {"name": "main", "image": "none", "command": ["sh", "-c", script]}
        main["dockerLabels"] = {"io.synod.runtime": "process"}
        ecs.register_task_definition(**DEFINITION | {"family": "web", "containerDefinitions": [main]})
        network = {name: SERVICE[name] for name in ("launchType", "networkConfiguration")}
        [task] = ecs.run_task(cluster="web", taskDefinition="web", **network)["tasks"]
        asked = {"cluster": "web", "tasks": [task["taskArn"]]}
        ecs.get_waiter("tasks_stopped").wait(**asked, WaiterConfig=OFTEN)
        assert ecs.describe_tasks(**asked)["tasks"][0]["containers"][0]["exitCode"] == 0

        assert synod("user", "rm", "ci").code == 0
        monkeypatch.setattr("os.geteuid", lambda: 1000)
        with pytest.raises(LocalClusterError, match="run `synod up` with Docker, or as root"):
            LocalProvider.load(cluster.folder).start_machine("web", "FARGATE", "second", "")
        monkeypatch.undo()
    assert confining_runtime("web", "docker,process", is_root=False) == "docker"
