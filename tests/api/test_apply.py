"""`synod apply` against the API: what files describe is there, and a second time nothing changes."""

import json
from pathlib import Path

import click
import pytest
from botocore.client import BaseClient
from botocore.exceptions import ClientError

from synod.cli.apply import apply
from synod.cli.failures import CommandFailed
from synod.cli.service import service
from tests.api.world import Ecs, Served, define
from tests.support.api.unenforced import accept_in

pytestmark = pytest.mark.slow


COMPOSE = """
services:
  web: {image: busybox, command: sleep 900, depends_on: [db], environment: {NAME: "\\e[31mred"}}
  db: {image: busybox, command: sleep 900}
"""


def test_files_are_applied_once(
    served: Served, ecs: Ecs, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ecs.create_cluster(clusterName="applied")
    folder = tmp_path / "shop"
    folder.mkdir()
    file = folder / "docker-compose.yml"
    file.write_text(COMPOSE)

    def run(*arguments: str) -> str:
        options = ["--endpoint-url", f"http://{served.endpoints[0]}", "--cluster-name", "applied"]
        apply.main([*options, *arguments], standalone_mode=False)
        return capsys.readouterr().out

    said = run("--dry-run", str(file))
    assert "service shop-web: to create" in said and "\\x1b[31mred" in said and "\x1b" not in said
    assert "[NAME].value" in said and "[NAME].name" not in said
    assert ecs.describe_services(cluster="applied", services=["shop-web"])["services"] == []
    assert "task definition shop-web:1: registered\nservice shop-web: created" in run(str(file))
    assert run("-f", str(file)).endswith("unchanged\nnothing to change\n")
    with pytest.raises(CommandFailed, match="debug") as raised:
        run(str(file), "--profile", "debug")
    assert "--compose-profile" in raised.value.hint

    # What the API answers is such a file, too.
    answers = [
        ecs.describe_task_definition(taskDefinition="shop-web", include=["TAGS"]),
        ecs.describe_services(cluster="applied", services=["shop-web"], include=["TAGS"]),
    ]
    pasted = tmp_path / "pasted.json"
    pasted.write_text(json.dumps(answers, default=str), "utf-8-sig")
    assert run(str(pasted)).endswith("shop-web: updated\n  enableExecuteCommand: true -> false\n")
    assert run(str(pasted)).endswith("nothing to change\n")

    file.write_text(COMPOSE.replace("sleep 900, dep", "sleep 901, dep"))
    said = run(str(file))
    assert 'containerDefinitions[web].command: ["sleep", "900"] -> ["sleep", "901"]' in said
    assert "service shop-web: updated\n  taskDefinition: shop-web:1 -> shop-web:2" in said
    [web] = ecs.describe_services(cluster="applied", services=["shop-web"])["services"]
    assert web["taskDefinition"].endswith("shop-web:2")

    # Of two files of which one is wrong, none is applied.
    wrong = tmp_path / "wrong.yaml"
    wrong.write_text("serviceName: other\ntaskDefinition: nothing:1\n")
    file.write_text(COMPOSE)
    with pytest.raises(CommandFailed, match="there is no task definition nothing:1"):
        run(str(file), str(wrong))
    assert ecs.describe_task_definition(taskDefinition="shop-web")["taskDefinition"]["revision"] == 2
    for name in ("shop-web", "shop-db"):
        ecs.delete_service(cluster="applied", service=name, force=True)


def test_a_file_leaves_the_count_to_autoscaling(
    served: Served,
    ecs: Ecs,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ecs.create_cluster(clusterName="elastic")
    define(ecs, "elastic")
    ecs.create_service(cluster="elastic", serviceName="web", taskDefinition="elastic", desiredCount=2)
    file = tmp_path / "web.yaml"
    file.write_text("serviceName: web\ntaskDefinition: elastic\ndesiredCount: 1\n")

    def run(command: click.Command, *arguments: str) -> str:
        options = ["--endpoint-url", f"http://{served.endpoints[0]}", "--cluster-name", "elastic"]
        command.main([*arguments, *options], standalone_mode=False)
        return capsys.readouterr().out

    policy = ("--metric", "a/b/Work", "--dimension", "k=v", "--per-task", "5")
    assert "scales between 1 and 4 tasks" in run(service, "autoscale", "web", "--max", "4", *policy)
    for verb in ("autoscale", "show"):
        assert "a/b/Work k=v: target 5 per task; scale-in after 300 s" in run(service, verb, "web")
    assert run(apply, str(file)).endswith("nothing to change\n")
    shown = run(service, "autoscale", "web", "--cpu", "60%", "--scale-in-after", "10m", "--warm-up", "0")
    assert "target 60% per task; scale-in after 600 s; warm-up 0 s" in shown
    refusals, send = ["AccessDeniedException", "ThrottlingException"], BaseClient._make_api_call

    def refusing(client: BaseClient, operation: str, params: object) -> object:
        if operation == "DescribeScalableTargets" and refusals:
            raise ClientError(
                {"Error": {"Code": refusals.pop(0)}, "ResponseMetadata": {"HTTPStatusCode": 400}}, operation
            )
        return send(client, operation, params)

    monkeypatch.setattr(BaseClient, "_make_api_call", refusing)
    assert run(apply, str(file)).endswith("nothing to change\n")
    with pytest.raises(CommandFailed, match="Throttling"):
        run(apply, str(file))
    assert run(service, "autoscale", "web", "--off") == "service web does not scale\n"
    assert "desiredCount: 2 -> 1" in run(apply, str(file))
    ecs.delete_service(cluster="elastic", service="web", force=True)


def test_an_accepted_protection_is_a_warning(
    served: Served, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    accept_in(served.cluster, "mount-security")
    file = tmp_path / "definition.yaml"
    file.write_text(
        "family: encrypted\ncontainerDefinitions: [{name: main, image: busybox, memory: 4}]\n"
        "volumes: [{name: v, efsVolumeConfiguration: {fileSystemId: fs-1, transitEncryption: ENABLED}}]\n"
    )
    apply.main(["--endpoint-url", f"http://{served.endpoints[0]}", str(file)], standalone_mode=False)
    parameter = "volumes[0].efsVolumeConfiguration.transitEncryption"
    assert f"warning: task definition encrypted: {parameter} is not enforced" in capsys.readouterr().err


def test_a_file_turns_exec_off_once(served, ecs, tmp_path, capsys):
    ecs.create_cluster(clusterName="closed")
    wanted = {"serviceName": "web", "taskDefinition": define(ecs, "closed"), "desiredCount": 0}
    ecs.create_service(cluster="closed", **wanted)
    file = tmp_path / "service.json"
    file.write_text(json.dumps(wanted | {"enableExecuteCommand": False}))
    options = ["--endpoint-url", f"http://{served.endpoints[0]}", "--cluster-name", "closed"]
    for expected in ("service web: updated", "nothing to change"):
        apply.main([*options, str(file)], standalone_mode=False)
        assert expected in capsys.readouterr().out


def test_service_connect_that_is_off_is_no_change(served, ecs, tmp_path, capsys):
    ecs.create_cluster(clusterName="unconnected")
    wanted = {"serviceName": "off", "taskDefinition": define(ecs, "unconnected"), "desiredCount": 0}
    file = tmp_path / "service.json"
    file.write_text(
        json.dumps(wanted | {"serviceConnectConfiguration": {"enabled": False, "namespace": "n"}})
    )
    options = ["--endpoint-url", f"http://{served.endpoints[0]}", "--cluster-name", "unconnected"]
    for _ in range(2):
        apply.main([*options, str(file)], standalone_mode=False)
    assert capsys.readouterr().out.endswith("nothing to change\n")
