"""What containers are given besides their definition: secrets, environment files, and a login."""

import json
import os
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from agent.decide import sdk
from agent.decide.model import Given, LocalTask
from agent.decide.volumes import Unfit
from agent.docker.firelens import routed
from agent.docker.spec import create_config
from agent.host.folder import container_folder
from agent.host.task_inputs import Giver, login_of, variables_of
from agent.process.runtime import ProcessRuntime, beside_command
from agent.task_hooks import HookRunner
from cluster.records import EnvironmentFile, KeyValue, LogConfiguration, Secret
from journal.client import Journal
from synod.server.services import SERVICES
from tests.support.agent.processes import ended, local_task
from tests.support.api.callers import model_of

MARKER = "tulip-4711-marker"
BUCKET = "arn:aws:s3:::settings"


def given(local: LocalTask, **texts: str) -> LocalTask:
    return replace(local, given=Given(texts))


def test_of_variables_with_one_name_the_nearest_counts() -> None:
    local = local_task(
        "true",
        environment=(KeyValue(name="B", value="definition"), KeyValue(name="C", value="definition")),
        environment_files=(EnvironmentFile(value="one"), EnvironmentFile(value="two")),
        secrets=(Secret(name="C", value_from="db"),),
    )
    one = "# a comment\nA='first'  \nB=first\n=no name\nno value"
    found = dict(variables_of(given(local, one=one, two="A=second\nB=second\nD=a=b", db="secret"), "main"))
    assert found == {"A": "'first'  ", "B": "definition", "C": "secret", "D": "a=b"}


def test_only_line_ends_end_the_lines_of_an_environment_file() -> None:
    local = local_task("true", environment_files=(EnvironmentFile(value="one"),))
    text = "A=1\u2028B=2\r\n  # C=3\r\n\tD=4\r"
    assert variables_of(given(local, one=text), "main") == {"A": "1\u2028B=2", "D": "4"}


@pytest.mark.parametrize(
    ("name", "why"),
    [
        (f"{BUCKET}/none.env", "with key none.env from bucket settings: No such file or directory"),
        (
            f"{BUCKET}/../outside.env",
            "with key ../outside.env from bucket settings: it is outside of the bucket",
        ),
        (
            "arn:aws:s3:::other/a.env",
            "with key a.env from bucket other: this agent has no directory of that name",
        ),
        (f"{BUCKET}/latin.env", "with key latin.env from bucket settings: it is not UTF-8"),
        (f"{BUCKET}/wide.env", "with key wide.env from bucket settings: it is not UTF-8"),
        (f"{BUCKET}/pipe", "with key pipe from bucket settings: it is not a file"),
        (f"{BUCKET}/loop", "with key loop from bucket settings: Too many levels"),
    ],
)
def test_environment_files_come_from_the_folder_of_their_bucket(tmp_path: Path, name: str, why: str) -> None:
    (tmp_path / "settings" / "shop").mkdir(parents=True)
    (tmp_path / "settings" / "shop" / "a.env").write_text("A=1", "utf-8-sig")
    (tmp_path / "settings" / "wide.env").write_text("A=1", "utf-16-le")
    (tmp_path / "settings" / "loop").symlink_to("loop")
    os.mkfifo(tmp_path / "settings" / "pipe")
    (tmp_path / "settings" / "latin.env").write_bytes(b"A=\xe9")
    (tmp_path / "outside.env").write_text("A=1")
    folders = {"settings": str(tmp_path / "settings")}
    giver = Giver(cast("Journal", None), "default", "i-1", folders, HookRunner(()))

    def ask(file: str) -> Given:
        return trio.run(giver.given, local_task("true", environment_files=(EnvironmentFile(value=file),)))

    assert ask(f"{BUCKET}/shop/a.env").texts == {f"{BUCKET}/shop/a.env": "A=1"}
    assert f"unable to download env file {why}" in ask(name).problem


def check_files(folder: Path) -> None:
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert any(path.name == "spec.json" for path in files)
    for path in files:
        assert MARKER.encode() not in path.read_bytes(), path


def test_a_process_has_its_secrets_and_no_file_has(tmp_path: Path) -> None:
    secrets = (Secret(name="PASSWORD", value_from="db"),)
    local = given(local_task("sleep", "1000", secrets=secrets), db=MARKER)

    async def run() -> None:
        runtime = ProcessRuntime(tmp_path)
        (tmp_path / "tasks" / "t1" / "main").mkdir(parents=True)
        await runtime.start(local, "main")
        beside = beside_command(container_folder(tmp_path, "t1", "main"), ["sh", "-c", "echo $PASSWORD"])
        shown = subprocess.run(beside, capture_output=True, text=True, check=True, timeout=20)  # noqa: ASYNC221
        assert shown.stdout.strip() == MARKER, "what runs beside a container has its variables"
        check_files(tmp_path)
        await runtime.signal("t1", "main", kill=True)
        await ended(runtime)

    trio.run(run)


def test_docker_is_told_secrets_log_options_and_a_login(tmp_path: Path) -> None:
    logs = LogConfiguration(
        log_driver="splunk",
        options={"splunk-url": "https://logs.example"},
        secret_options=(Secret(name="splunk-token", value_from="token"),),
    )
    credentials = {"repositoryCredentials": {"credentialsParameter": "login"}}
    fields: dict[str, Any] = {"image": "shop", "log_configuration": logs, "extra": credentials}
    local = local_task("true", secrets=(Secret(name="PASSWORD", value_from="db"),), **fields)
    login = {"username": "shop", "password": MARKER}
    local = given(local, db=MARKER, token="t-1", login=json.dumps(login))
    config = create_config(local, local.container("main"), instance="i-1")
    assert f"PASSWORD={MARKER}" in config["Env"]
    assert config["HostConfig"]["LogConfig"]["Config"] == {
        "splunk-url": "https://logs.example",
        "splunk-token": "t-1",
    }
    assert login_of(local, local.container("main")) == login
    assert login_of(local_task("true"), local_task("true").container("main")) is None
    for wrong in ("no json", "[]", '{"username": "shop"}', '{"username": "shop", "password": 1}'):
        with pytest.raises(Unfit, match="the secret login has no username and password") as raised:
            login_of(given(local, login=wrong), local.container("main"))
        assert wrong not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "line"),
    [
        ("fluentbit", "    apikey ${SYNOD_LOG_MAIN_APIKEY}"),
        ("fluentd", "  apikey \"#{ENV['SYNOD_LOG_MAIN_APIKEY']}\""),
    ],
)
def test_a_log_router_gets_secret_options_by_variables(tmp_path: Path, kind: str, line: str) -> None:
    logs = LogConfiguration(
        log_driver="awsfirelens",
        options={"Name": "datadog"},
        secret_options=(Secret(name="apikey", value_from="key"),),
    )
    router = {"firelensConfiguration": {"type": kind}}
    local = given(local_task("true", image="router", log_configuration=logs, extra=router), key=MARKER)
    config = {"Env": ["A=1"], "HostConfig": {"Binds": []}}
    made = routed(config, local, local.container("main"), tmp_path)
    assert made["Env"] == ["A=1", f"SYNOD_LOG_MAIN_APIKEY={MARKER}"]
    written = (tmp_path / "router.conf").read_text()
    assert line in written.splitlines() and MARKER not in written


def test_sdks_are_pointed_at_exactly_the_services_that_are_served() -> None:
    ids = {model_of(it.name, it.version).service_id.upper().replace(" ", "_") for it in SERVICES}
    assert ids == set(sdk.SERVICES)


@pytest.mark.parametrize("is_in_image", [False, True])
@pytest.mark.parametrize(
    ("own", "endpoint", "region"),
    [
        ("OTHER", "relay", "ours"),
        ("AWS_REGION", "relay", "own"),
        ("AWS_ENDPOINT_URL_SQS", "own", "ours"),
        ("AWS_ENDPOINT_URL", None, None),
        ("AWS_ACCESS_KEY_ID", None, None),
    ],
)
def test_a_containers_own_sdk_settings_win(is_in_image: bool, own: str, endpoint: str, region: str) -> None:
    local = local_task("true", environment=() if is_in_image else (KeyValue(name=own, value="own"),))
    local = replace(local, given=Given(sdk_settings=sdk.settings("relay", "ours")))
    variables = {own: "own"} | variables_of(local, "main", [f"{own}=own"] * is_in_image)
    assert (variables.get("AWS_ENDPOINT_URL_SQS"), variables.get("AWS_DEFAULT_REGION")) == (endpoint, region)


@pytest.mark.parametrize(
    "own", ["OTHER", "AWS_ENDPOINT_URL_SQS", "AWS_PROFILE", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"]
)
def test_queue_urls_lead_to_the_relay_if_the_endpoint_does(own: str) -> None:
    path = "/123456789012/jobs.fifo"
    given = {"OURS": f"https://api:1{path}", "FOREIGN": "https://api:1/000000000000/jobs", own: "true"}
    local = local_task("true", environment=tuple(KeyValue(name=k, value=v) for k, v in given.items()))
    local = replace(local, given=Given(sdk_settings=sdk.settings("relay", "r"), account="123456789012"))
    expected = given | ({"OURS": f"relay{path}"} if own == "OTHER" else {})
    assert expected.items() <= variables_of(local, "main").items()
