"""Blox's demo on `synod up --blox`, with the requests that its demo client makes; then with TLS required."""

import json
import ssl
from operator import itemgetter
from pathlib import Path
from typing import Any

import httpx
import pytest

from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.api.world import DEADLINE_S, client_of, define
from tests.support.paced import until
from tests.synod.cli.conftest import Synod

pytestmark = pytest.mark.system


def test_the_fourth_instance_gets_the_fourth_task_and_strangers_get_nothing(
    synod: Synod, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("CONFIG", "SHARED_CREDENTIALS"):
        monkeypatch.setenv(f"AWS_{name}_FILE", str(tmp_path / name))
    node, api, state, scheduler = free_ports(4)
    up = ("up", "--detach", "--dir", str(tmp_path), "--timeout", "120")
    ports = ("--base-port", str(node - 1), "--api-port", str(api), "--blox-ports", str(state), str(scheduler))

    def ask(port: int, path: str, body: str | None = None) -> Any:
        method, form = (
            "GET" if body is None else "POST",
            {"content-type": "application/x-www-form-urlencoded"},
        )
        return (
            http.request(method, f"http://localhost:{port}/v1/{path}", content=body, headers=form)
            .raise_for_status()
            .json()
        )

    started = synod(*up, "--nodes", "1", "--agents", "3", "--blox", *ports)
    cluster = LocalCluster.load(tmp_path)
    try:
        assert started.code == 0 and f"127.0.0.1:{state}" in started.out, started
        trusted = ssl.create_default_context(cafile=cluster.trusted)
        with (
            client_of(f"127.0.0.1:{api}") as ecs,
            httpx.Client(timeout=DEADLINE_S, verify=trusted, trust_env=False) as http,
        ):
            define(ecs, "daemon", container={"command": ["sleep", "600"]})
            (definition,) = ecs.list_task_definitions()["taskDefinitionArns"]
            wanted = {"name": "demo", "instanceGroup": {"cluster": "default"}, "taskDefinition": definition}
            token = ask(scheduler, "environments", json.dumps(wanted))["deploymentToken"]
            deployment = ask(scheduler, f"environments/demo/deployments?deploymentToken={token}", "")["id"]
            until(
                lambda: ask(scheduler, "environments/demo/deployments")["items"][0]["status"] == "completed"
            )
            running = f"tasks?cluster=default&status=running&startedBy={deployment}"
            before = {it["entity"]["containerInstanceARN"] for it in ask(state, running)["items"]}
            assert len(before) == 3

            with http.stream("GET", f"http://localhost:{state}/v1/stream/tasks") as stream:
                assert synod(*up, "--agents", "4").code == 0
                tasks = (json.loads(line)["entity"] for line in stream.iter_lines())
                next(
                    it
                    for it in tasks
                    if it["lastStatus"] == "RUNNING" and it["containerInstanceARN"] not in before
                )
            assert len(ask(state, running)["items"]) == len(ask(state, "instances")["items"]) == 4

            from_a_page = {"origin": "https://example.com"}
            assert (
                http.delete(
                    f"http://localhost:{scheduler}/v1/environments/demo", headers=from_a_page
                ).status_code
                == 403
            )
            assert (
                http.post(f"http://localhost:{state}/", data={"Action": "GetCallerIdentity"}).status_code
                == 404
            )

            cluster.stop()
            assert (
                synod(*up, "--tls", "require", "--agents", "0", "--schedulers", "0", "--api-port", "0").code
                == 0
            )
            for port, path in ((state, "tasks"), (state, "stream/tasks"), (scheduler, "environments")):
                assert http.get(f"http://127.0.0.1:{port}/v1/{path}").status_code == 400
                refused = http.get(f"https://127.0.0.1:{port}/v1/{path}", auth=("any", "any"))
                assert refused.status_code == 401 and "Basic" in refused.headers["www-authenticate"]

            user = synod("user", "create", "tool", "--admin", "--json", "--dir", str(tmp_path))
            key = itemgetter("access_key_id", "secret_access_key")(json.loads(user.out))
            plain, secure = (
                f"{scheme}://127.0.0.1:{scheduler}/v1/environments" for scheme in ("http", "https")
            )
            assert [http.get(url, auth=key).status_code for url in (plain, secure)] == [400, 200]
            assert synod(*up, "--allow-plaintext").code == 0 and synod(*up).code == 0
            assert [http.get(plain, auth=auth).status_code for auth in (key, None)] == [200, 401]
            until(
                lambda: "--allow-plaintext sends access keys" in synod("status", "--dir", str(tmp_path)).err
            )
            with http.stream("GET", f"http://127.0.0.1:{state}/v1/stream/instances", auth=key) as stream:
                assert stream.status_code == 200
                assert synod("user", "rm", "tool", "--dir", str(tmp_path)).code == 0
                stream.read()  # it ends, though nothing happens in the cluster
            assert http.get(plain, auth=key).status_code == 401
        logs = "".join(file.read_text() for file in tmp_path.rglob("*.log") if "blox" in str(file))
        assert key[0] in logs and key[1] not in logs and "api.bug" not in logs
    finally:
        cluster.stop()
