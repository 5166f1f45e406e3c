"""``synod kill``: end a process of the cluster on this machine as a crash would."""

from pathlib import Path

import click

from synod.cli.common import load_local
from synod.cli.failures import CommandFailed, unavailable
from synod.cli.options import dir_option, examples, json_option, timeout_option
from synod.cli.output import emit


@click.command(
    epilog=examples(
        "synod kill leader       another node takes over within a second",
        "synod kill 2            node 2",
        "synod kill agent-1      its tasks keep running",
        "",
        "synod up --detach       restarts what was killed",
    )
)
@dir_option
@timeout_option(2.0, "How long to wait for the nodes to report their leader.")
@json_option
@click.argument("process")
def kill(folder: Path, timeout_s: float, as_json: bool, process: str) -> None:
    """Kill a process of a local cluster, to test failures.

    Sends SIGKILL to PROCESS: `leader`, a node's number, a name such as `agent-1`, or a pool's machine.
    Only processes that `synod up` started in --dir are killed.
    """
    cluster = load_local(folder)
    number = cluster.leader(timeout_s) if process == "leader" else process
    if number is None:
        raise unavailable("there is no leader", "`synod quorum` shows why.")
    name = f"node-{number}" if str(number).isdecimal() else process
    name = next((plan.name for plan in cluster.pool_agents if plan.machine == name), name)
    running = cluster.running()
    if name not in running:
        there = (
            f"Running: {', '.join(sorted(running))}." if running else "Nothing is running: see `synod up`."
        )
        raise CommandFailed(f"{name} is not running in this cluster", hint=there)
    cluster.kill(name)
    text = f"killed {name} (pid {running[name]}); `synod up --detach` starts it again"
    emit(as_json, {"killed": name, "pid": running[name]}, text)
