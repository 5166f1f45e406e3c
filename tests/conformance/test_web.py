"""The Python client under FastAPI, and in the workers of ``gunicorn --preload``."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from journal import recipes, sync
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.conformance.clients import program
from tests.support.waiting import until

GUNICORN = "gunicorn --preload --workers 2 --max-requests 12 --bind 127.0.0.1:{port}"
SERVERS = [
    pytest.param(f"{GUNICORN} web_app:wsgi", id="wsgi", marks=pytest.mark.client("gunicorn")),
    pytest.param(
        f"{GUNICORN} --worker-class uvicorn.workers.UvicornWorker web_app:asgi",
        id="asgi",
        marks=pytest.mark.client("gunicorn"),
    ),
    pytest.param("uvicorn --port {port} web_app:asgi", id="uvicorn", marks=pytest.mark.client("fastapi")),
]
VISITS = 40


@pytest.mark.parametrize("tls", ["off", "require"])
@pytest.mark.parametrize("server", SERVERS)
def test_workers_count_under_a_lock_and_leave_the_masters_alone(server, tls, tmp_path):
    cluster, [port] = LocalCluster.create(tmp_path / "cluster", nodes=1, tls=tls), free_ports(1)
    [packages] = program("python", "web").parents[1].glob("lib/*/site-packages")
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(60)
        stack.enter_context(cluster.as_operator())
        variables = {
            "PYTHONPATH": f"{packages}:{Path(__file__).parent}",
            "JOURNAL": ",".join(cluster.endpoints),
            "HOME": str(tmp_path),
        }
        command = [sys.executable, "-m", *server.format(port=port).split()]
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=os.environ | variables))
        stack.callback(process.terminate)
        journal = stack.enter_context(sync.connect(cluster.endpoints))
        master = recipes.leader(journal, b"master", timeout_s=60)

        def get(path):
            # A worker that is being replaced may close a connection whose request it has not read.
            url, errors = f"http://127.0.0.1:{port}{path}", (httpx.NetworkError, httpx.RemoteProtocolError)
            return until(lambda: httpx.get(url, timeout=60, trust_env=False), ignoring=errors)

        with ThreadPoolExecutor(4) as pool:
            assert sorted(int(reply.text) for reply in pool.map(get, ["/"] * VISITS)) == [
                *range(1, VISITS + 1)
            ]
        if "asgi" in server:
            assert get("/lost").status_code == 409
        assert recipes.leader(journal, b"master", timeout_s=1) == master
        with journal.tail(0, keys=[b"count"]) as tail:
            clients = {next(tail.commits()).client for _ in range(VISITS)}

            def has_new_worker():
                get("/")
                clients.add(next(tail.commits()).client)
                return len(clients) > 2

            if "gunicorn" in server:  # on a fast machine, the visits may end before a worker is replaced
                until(has_new_worker)
        assert len(clients) > 2 if "gunicorn" in server else len(clients) == 1
