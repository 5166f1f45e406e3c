"""Unmodified Mesos frameworks, and Traefik's Marathon provider, over three agents.

Each agent has a host name and a scratch directory of its own, as a machine has: dpark finds its shuffle
data by them. A host name is a loopback address, so that it resolves.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import httpx
import pytest

from synod.local import LocalCluster
from synod.local.dialects import plan_dialect, wait_dialects
from synod.local.state import free_ports
from tests.api.world import DEADLINE_S, stop_process
from tests.conformance.clients import program
from tests.support.waiting import until

HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
RUN_S = 120
pytestmark = pytest.mark.timeout(2 * RUN_S)


def on_machine(host, scratch, *command):
    script = 'echo "$1" >/proc/sys/kernel/hostname && mount -t tmpfs tmpfs "$2" && shift 2 && exec "$@"'
    return ["unshare", "--uts", "--mount", "sh", "-c", script, "-", host, scratch, *command]


@pytest.fixture(scope="module")
def site():
    with TemporaryDirectory() as name, ExitStack() as stack:  # pytest's directories are closed to `nobody`
        folder, (mesos, marathon) = Path(name), free_ports(2)
        folder.chmod(0o755)
        (folder / "scratch").mkdir()
        cluster = LocalCluster.create(
            folder / "cluster", nodes=1, agents=0, schedulers=1, node_args=("--tls", "off")
        )
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        plan_dialect(cluster, "mesos", True, [mesos], None)
        cluster.set_extra("mesos", [*cluster.extra("mesos"), "--auth", "allow"])  # dpark runs as `nobody`
        plan_dialect(cluster, "marathon", True, [marathon], None)
        cluster.start_extras()
        endpoints = ("--endpoints", ",".join(cluster.endpoints))

        def synod(*words):
            command = [sys.executable, "-m", "synod", *words, *endpoints, "--json"]
            return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

        path = f"{os.environ['PATH']}:{program('_toil_mesos_executor', 'toil').parent}"
        for host in HOSTS:
            agent = [sys.executable, "-m", "synod", "agent", *endpoints, "--dir", folder / host]
            agent += ["--cpu", "1536", "--memory", "2048", "--introspection", "off", "--task-subnet", "off"]
            agent += ["--no-confine"]  # frameworks run their executors as their own user
            command = on_machine(host, folder / "scratch", *agent)
            stack.callback(stop_process, subprocess.Popen(command, env={**os.environ, "PATH": path}))

        @stack.callback
        def stop_tasks():
            for framework in synod("framework", "list")["frameworks"]:
                synod("framework", "teardown", framework["id"])
            until(lambda: not synod("ps")["tasks"])

        wait_dialects(cluster, DEADLINE_S)
        until(
            lambda: (
                len(httpx.get(f"http://127.0.0.1:{mesos}/slaves", trust_env=False).json()["slaves"])
                == len(HOSTS)
            )
        )
        yield SimpleNamespace(folder=folder, mesos=f"127.0.0.1:{mesos}", marathon=marathon, synod=synod)
        for process in ("mesos", "marathon", "scheduler-1"):
            assert "Traceback" not in cluster.log(process).read_text()


def directory(site, script):
    """Return a directory that all machines share, with a copy of a script."""
    folder = site.folder / Path(script).stem
    for each in (folder, folder / "hosts"):
        each.mkdir()
        each.chmod(0o777)
    shutil.copy(Path(__file__).with_name(script), folder)
    return folder


def drive(site, folder, *command, **environment):
    """Run a framework; return the JSON that it prints last. It must use every agent, and leave nothing."""
    done = subprocess.run(
        on_machine("127.0.0.1", site.folder / "scratch", *command),
        env={"PATH": os.environ["PATH"], "HOME": str(folder), **environment},
        cwd=folder,
        stdout=subprocess.PIPE,
        timeout=RUN_S,
        check=True,
    )
    assert sorted(host.name for host in folder.glob("hosts/*")) == HOSTS
    until(lambda: not site.synod("framework", "list")["frameworks"] and not site.synod("ps")["tasks"])
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.client("toil")
def test_a_toil_workflow(site):
    folder = directory(site, "toil_workflow.py")
    options = ("--batchSystem=mesos", f"--mesosEndpoint={site.mesos}", f"--workDir={site.folder}/scratch")
    python = program("python", "toil")
    path = f"{python.parent}:{os.environ['PATH']}"
    assert (
        drive(
            site, folder, python, "toil_workflow.py", folder / "store", *options, "--retryCount=0", PATH=path
        )
        == 91
    )


@pytest.mark.client("dpark")
def test_a_dpark_word_count(site):
    folder, rng = directory(site, "dpark_count.py"), random.Random(30)
    lines = [[f"w{rng.randrange(500)}" for _ in range(10)] for _ in range(5_000)]
    (folder / "text").write_text("".join(f"{' '.join(line)}\n" for line in lines))
    (folder / "conf").write_text(f"DPARK_WORK_DIR = {str(site.folder / 'scratch')!r}\n")
    nobody = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")  # dpark refuses root
    command = (*nobody, program("python", "dpark"), "dpark_count.py", "-m", site.mesos)
    counts = drive(site, folder, *command, DPARK_CONF=str(folder / "conf"))
    assert counts == Counter(word for line in lines for word in line)


def web(version):
    command = f"echo {version} $PORT0 >index.html && exec python3 -m http.server $PORT0"
    check = {"path": "/", "intervalSeconds": 1}
    return {"cmd": command, "cpus": 0.1, "mem": 64, "instances": 3, "healthChecks": [check]}


@pytest.mark.client("traefik2")
def test_traefik_routes_through_an_update_without_a_failed_request(site):
    [port], url, stop, seen = free_ports(1), f"http://127.0.0.1:{site.marathon}", threading.Event(), []
    command = [
        program("traefik", "traefik2"),
        *("--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"),
        *(f"--entryPoints.web.address=127.0.0.1:{port}", f"--providers.marathon.endpoint={url}"),
    ]
    with ExitStack() as stack:
        http = stack.enter_context(httpx.Client(timeout=DEADLINE_S, trust_env=False))
        traefik = stack.enter_context(subprocess.Popen(command, env={"HOME": str(site.folder)}))
        stack.callback(traefik.kill)

        def get():
            try:
                reply = http.get(f"http://127.0.0.1:{port}/", headers={"host": "shop-web"})
            except httpx.ConnectError:
                return 0, "Traefik does not listen"
            return reply.status_code, reply.text.partition(" ")[0]

        def load():
            while not stop.is_set():
                seen.append(get())

        def deploy(method, body=None):
            http.request(method, f"{url}/v2/apps/shop/web?force=true", json=body).raise_for_status()
            until(lambda: http.get(f"{url}/v2/deployments").json() == [])

        stack.callback(deploy, "DELETE")
        deploy("PUT", web("old"))
        until(lambda: get() == (200, "old"))
        loading = stack.enter_context(ThreadPoolExecutor(1)).submit(load)
        stack.callback(stop.set)
        until(lambda: seen)
        deploy("PUT", web("new"))
        until(lambda: len(site.synod("ps")["tasks"]) == 3 and set(seen[-20:]) == {(200, "new")})
        stop.set()
        loading.result()
    assert Counter(seen).keys() == {(200, "old"), (200, "new")}
