"""Each side on one machine with a number of task slots, and a client that is connected before it is timed."""

import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
import trio

from scripts.bench.tasks.rows import Run, Work
from synod.cli.common import Target
from synod.cli.in_process import with_session
from synod.commands.session import Session
from synod.jobs.file import read_job
from synod.local import LocalCluster
from synod.local.api import wait_api

Figures = dict[str, float]
Measure = Callable[[Run], Awaitable[Figures]]
CPU, MEMORY_MIB = 1024, 64
"""Of a task of Synod's: its agent offers this much for each slot."""
API_PORT = 8400
READY_S = 60.0
NOMAD_POLL_S = 0.1


def synod(folder: Path, slots: int, _peers: Path, measure: Measure, *, is_whole: bool = False) -> Figures:
    """One node, scheduler and agent with their defaults, and the call of ``synod job run --wait``.

    ``is_whole``: with the API and TLS, as ``synod up`` starts them.
    """
    cluster = LocalCluster.create(
        folder / "synod",
        nodes=1,
        agents=1,
        schedulers=1,
        api_port=API_PORT if is_whole else 0,
        tls="local" if is_whole else "off",
        agent_size=(slots * CPU, slots * MEMORY_MIB),
        agent_args=("--cgroup-parent", folder.name, "--task-subnet", "off"),
    )

    async def run(session: Session, work: Work) -> None:
        task: dict[str, Any] = {"command": work.script, "cpu": CPU, "memory": MEMORY_MIB}
        tasks = {"t0": task if work.is_chain else {**task, "count": work.count}}
        for number in range(1, work.count if work.is_chain else 0):
            tasks[f"t{number}"] = {**task, "after": [f"t{number - 1}"]}
        job = read_job(
            json.dumps({"name": "bench", "tasks": tasks}).encode(), "job", str(folder / "job.json")
        )
        params = {"cluster": "default", "submission": job.to_params(), "wait": True}
        if (result := await session.call("synod", "SubmitJob", params))["state"] != "SUCCEEDED":
            raise RuntimeError(f"Synod: {result}")

    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        if is_whole:
            cluster.start_api()
            wait_api(cluster, READY_S)
        target = Target(tuple(cluster.endpoints), None, READY_S, as_json=True)
        return with_session(target, lambda session: measure(partial(run, session)), forever=True)
    finally:
        cluster.stop()


def synod_up(folder: Path, measure: Measure) -> Figures:
    """``synod up`` with its defaults, and a new ``synod`` command for each call."""
    environment = {**os.environ, "SYNOD_DIR": str(folder / "synod")}
    program, jobs = [sys.executable, "-m", "synod"], list[str]()

    async def output(*words: str) -> bytes:
        return (await trio.run_process([*program, *words], capture_stdout=True, env=environment)).stdout

    async def run(work: Work) -> None:
        if work.reads_logs:
            if (lines := (await output("job", "logs", jobs[-1])).count(b"result\n")) != work.count:
                raise RuntimeError(f"the logs of {work.count} tasks have {lines} lines")
            return
        options = "--count", str(work.count), "--cpu", "128", "--wait-for-capacity", "--json"
        jobs.append(json.loads(await output("run", *options, "--", "sh", "-c", work.script))["job"])
        await output("job", "wait", jobs[-1])

    try:
        subprocess.run(
            [*program, "up", "--detach", "--no-detect"],
            env=environment,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        return trio.run(measure, run)
    finally:
        subprocess.run([*program, "down"], env=environment, check=False)


def hyperqueue(folder: Path, slots: int, peers: Path, measure: Measure) -> Figures:
    """Its server and a worker, as its Python package runs them: in this process, and in memory only."""
    sys.path.append(str(peers / "python"))
    os.environ["TQDM_DISABLE"] = "1"
    package, local = import_module("hyperqueue"), import_module("hyperqueue.cluster")

    async def run(client: Any, work: Work) -> None:
        job = package.Job(default_workdir=folder)
        before: list[Any] = []
        for _ in range(work.count):
            task = job.program(["sh", "-c", work.script], stdout=None, stderr=None, deps=before)
            before = [task] * work.is_chain
        submitted = client.submit(job)
        if work.measured is not None:  # its wait holds the interpreter's lock for a second at a time
            await work.measured.wait()
        await trio.to_thread.run_sync(client.wait_for_jobs, [submitted])

    with local.LocalCluster(str(folder / "hyperqueue"), local.WorkerConfig(cores=slots)) as cluster:
        return trio.run(measure, partial(run, cluster.client()))


def nomad(folder: Path, slots: int, peers: Path, measure: Measure) -> Figures:
    """One agent that is server and client, with its log on disk, and the driver ``raw_exec``."""
    options = {
        "driver.allowlist": "raw_exec",
        "fingerprint.allowlist": "arch,cgroup,cpu,host,memory,network,nomad,signal,storage",
    }
    config = {
        "data_dir": str(folder / "nomad"),
        "bind_addr": "127.0.0.1",
        "advertise": dict.fromkeys(("http", "rpc", "serf"), "127.0.0.1"),
        "disable_update_check": True,
        "consul": dict.fromkeys(("auto_advertise", "server_auto_join", "client_auto_join"), False),
        "server": {"enabled": True, "bootstrap_expect": 1},
        "client": {
            "enabled": True,
            "network_interface": "lo",
            "cpu_total_compute": slots * CPU,
            "options": options,
        },
        "plugin": [{"raw_exec": [{"config": [{"enabled": True}]}]}],
    }
    (folder / "nomad.json").write_text(json.dumps(config))
    numbers = itertools.count()

    async def run(client: httpx.AsyncClient, work: Work) -> None:
        name = f"bench-{next(numbers)}"
        task = {
            "Name": "main",
            "Driver": "raw_exec",
            "Config": {"command": "/bin/sh", "args": ["-c", work.script]},
            "Resources": {"CPU": CPU, "MemoryMB": MEMORY_MIB},
        }
        group = {"Name": "main", "Count": work.count, "Tasks": [task]}
        job = {"ID": name, "Type": "batch", "TaskGroups": [group]}
        (await client.post("/v1/jobs", json={"Job": job})).raise_for_status()
        while True:
            await trio.sleep(NOMAD_POLL_S)
            summary = (await client.get(f"/v1/job/{name}/summary")).json()["Summary"]["main"]
            if summary["Failed"]:
                raise RuntimeError(f"Nomad: {summary}")
            if summary["Complete"] == work.count:
                return

    async def measured() -> Figures:
        async with httpx.AsyncClient(base_url="http://127.0.0.1:4646", trust_env=False) as client:
            deadline = time.monotonic() + READY_S
            while agent.poll() is None and time.monotonic() < deadline:
                with suppress(httpx.HTTPError, ValueError):
                    if any(node["Status"] == "ready" for node in (await client.get("/v1/nodes")).json()):
                        return await measure(partial(run, client))
                await trio.sleep(NOMAD_POLL_S)
        raise RuntimeError(f"Nomad did not start:\n{(folder / 'nomad.log').read_text()[-2000:]}")

    words = [str(peers / "bin" / "nomad"), "agent", "-config", str(folder / "nomad.json")]
    with (folder / "nomad.log").open("w") as log, subprocess.Popen(words, stdout=log, stderr=log) as agent:
        try:
            return trio.run(measured)
        finally:
            agent.kill()


def xargs(_folder: Path, slots: int, _peers: Path, measure: Measure) -> Figures:
    """The floor: it records nothing, and limits nothing."""

    async def run(work: Work) -> None:
        words = ["xargs", "-n1", f"-P{1 if work.is_chain else slots}", "sh", "-c", work.script]
        await trio.run_process(words, stdin=b"-\n" * work.count)

    return trio.run(measure, run)


SIDES: dict[str, Callable[[Path, int, Path, Measure], Figures]] = {
    "Synod": synod,
    "HyperQueue": hyperqueue,
    "Nomad": nomad,
    "xargs": xargs,
}
