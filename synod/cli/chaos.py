"""``synod chaos``: run a command against a cluster whose nodes keep failing."""

import errno
import os
import shlex
import shutil
import signal
import tempfile
from contextlib import closing
from pathlib import Path

import click

from synod.cli.failures import CommandFailed, misuse
from synod.cli.options import examples, option
lazy from synod.testing import reaper
lazy from synod.testing.cluster import Cluster, plan

NOT_CHECKED = (
    "not checked: what the command read, and whether each write that was acknowledged to it is in the"
    " history. Its calls are not recorded, so it must check those itself."
)
START_ERRORS = {
    errno.ENOEXEC: "expected a program, or a script with a first line such as #!/bin/sh",
    errno.ENOENT: "its interpreter does not exist; check its #! line, and its line endings",
}


class _CannotStart(Exception):
    """The command exists, but the kernel refuses to run it."""


@click.command(
    context_settings={"allow_interspersed_args": False},
    epilog=examples("synod chaos -- go test ./...", "synod chaos --nodes 5 --seed 17 -- ./soak.sh"),
)
@option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of nodes.")
@option("--seed", type=int, help="Determines the faults.  [default: random]")
@click.argument("command", nargs=-1, required=True)
def chaos(nodes: int, seed: int | None, command: tuple[str, ...]) -> None:
    """Run a command against a cluster whose nodes keep failing.

    Starts a temporary cluster, sets SYNOD_ENDPOINTS, and kills, pauses and partitions nodes until COMMAND
    exits. Fails if COMMAND fails or the nodes' histories differ, and then leaves an HTML report.
    """
    if shutil.which(command[0]) is None:
        raise misuse(f"COMMAND: {command[0]} is not an executable program")
    folder = Path(tempfile.mkdtemp(prefix="synod-chaos-"))
    is_kept = False
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        planned = plan(folder, nodes)
        is_kept = True  # an error may refer to a log
        with closing(Cluster(folder, planned, say=_say)) as cluster:
            with cluster.chaos(seed) as seed:
                code = _run(command, cluster.endpoints)
            result = cluster.check()
            if result.ok:
                _say("checked: no node exited by itself, and all have the same history, without gaps")
            _say(NOT_CHECKED)
            counts = cluster.fault_count, result.counts.get("revisions", 0)
            _say("faults injected: {}; revisions committed: {}".format(*counts))
            if code or not result.ok:
                failure = f"{command[0]} exited with code {code}" if code else ""
                again = f"synod chaos --nodes {nodes} --seed {seed} -- {shlex.join(command)}"
                hint = f"Report: {cluster.report(result, again, failure)}\n  The same faults: {again}"
                raise CommandFailed("\n".join(filter(None, [failure, *result.problems])), hint=hint)
        is_kept = False
    except KeyboardInterrupt:
        is_kept = False
        raise
    except _CannotStart as error:
        is_kept = False
        raise misuse(f"COMMAND: cannot run {command[0]}: {error}") from None
    finally:
        signal.signal(signal.SIGTERM, before)
        if not is_kept:
            shutil.rmtree(folder)
    _say(f"PASSED, seed {seed}")


def _run(command: tuple[str, ...], endpoints: list[str]) -> int:
    """Return the exit code. Options for another cluster, such as SYNOD_CLUSTER, must not reach it."""
    environment = {name: value for name, value in os.environ.items() if name != "SYNOD_CLUSTER"}
    try:
        return reaper.run(command, environment | {"SYNOD_ENDPOINTS": ",".join(endpoints)})
    except OSError as error:
        raise _CannotStart(START_ERRORS.get(error.errno or 0, error.strerror)) from None


def _say(text: str) -> None:
    click.echo(f"chaos: {text}", err=True)
