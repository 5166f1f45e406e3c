"""``synod up`` and ``down``: a cluster on this machine."""

import contextlib
import random
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click

from journal.util.transports import GRPCIO
from synod.admin.words import enumerated
from synod.cli.common import load_local, shown_path
from synod.cli.failures import CommandFailed, misuse
from synod.cli.ignore_images import ignore_images_option
from synod.cli.options import (
    Duration,
    dir_option,
    examples,
    json_option,
    option,
    runtime_option,
    timeout_option,
    transport_option,
)
from synod.cli.output import emit, progress, warn
from synod.cli.status import show_views
from synod.cli.up_dialects import dialect_options, take_dialects
from synod.local import LocalCluster
from synod.local.api import view_api, wait_api
from synod.local.dialects import dialect_lines, plan_dialect, wait_dialects
from synod.local.finds import BALANCER, use_docker, use_haproxy
from synod.local.instances import forget_removed
from synod.local.kinds import KINDS, kind_of
from synod.local.programs import view_programs, wait_programs
from synod.local.size import share
from synod.local.state import NoCluster
lazy from cluster.status.nodes import of_settings
lazy from cluster.status.problems import ProblemType
lazy from synod.chaos.live import Violated, run_episodes

NODES = 3
AGENTS = 2
SCHEDULERS = 1
BASE_PORT = 7400
API_PORT_ABOVE = 1000
PROGRAMS_S_MAX = 10.0
WATCH_INTERVAL_S = 0.25
KILLED = "did not exit in time and were killed"


class Layout(NamedTuple):
    """The processes and ports that were asked for. None: as before, or the default."""

    nodes: int | None
    agents: int | None
    schedulers: int | None
    base_port: int | None
    api_port: int | None


@click.command(
    epilog=examples(
        "synod up                           3 nodes and 2 agents; Ctrl-C stops them",
        "synod up --nodes 5 --agents 0      a journal of 5 nodes, and no agents",
        "synod up --detach --dir /tmp/c1 --base-port 7700      a second cluster, on other ports",
        "synod up                           after Ctrl-C or a crash: the same cluster, with its data",
        "synod up --nodes 5 --detach        grow a cluster of 3, running or not",
        "synod up --api-port 9000           serve the API there instead of at 8400",
        "synod up --rejoin voter            a node that loses its data rejoins under a new number",
        "synod up --runtime docker          run every task in containers",
        "synod up --tls require             require authentication, even from your own user",
        "synod up --chaos                   inject faults under load, and check consistency",
    )
)
@option("--nodes", type=click.IntRange(1, 9), help=f"Number of nodes.  [default: {NODES}]")
@option("--agents", type=click.IntRange(0, 64), help=f"Number of agents.  [default: {AGENTS}]")
@option(
    "--schedulers", type=click.IntRange(0, 9), help="Number of schedulers.  [default: 1; 0 without agents]"
)
@dir_option
@option(
    "--base-port",
    type=click.IntRange(1, 65_500),
    help=f"Node N listens on BASE_PORT + N, and on the ports 100 and 200 above.  [default: {BASE_PORT}]",
)
@option(
    "--api-port",
    type=click.IntRange(0, 65_535),
    metavar="PORT",
    help=f"Port of the API; 0: no API.  [default: --base-port + {API_PORT_ABOVE}; 0 without agents]",
)
@runtime_option(
    "What agents run tasks with; with both, a task with an image gets Docker. Kept across restarts."
    "  [default: docker,process where Docker is found, else process]",
)
@ignore_images_option(" Kept across restarts.")
@option(
    "--docker-socket",
    type=click.Path(path_type=Path),
    help="The Docker engine's socket.  [default: as before; that of DOCKER_HOST; /var/run/docker.sock]",
)
@option(
    "--rejoin",
    type=click.Choice(["learner", "voter"]),
    help="Let a node that lost its data rejoin under a new number, as a learner, or as a voter once it"
    " has caught up. Kept across restarts.  [default: it prints instructions and exits]",
)
@option(
    "--dns",
    type=click.IntRange(0, 65_000),
    metavar="PORT",
    help="First DNS port for service discovery; further agents use the next ports; 0: off. Kept across"
    " restarts.  [default: 0]",
)
@option(
    "--healthy-after",
    type=Duration(0, 3_600),
    help="Time after which a service's running task without a health check counts as healthy. "
    "Kept across restarts.  [default: 40]",
)
@option(
    "--tls",
    type=click.Choice(["off", "local", "require"]),
    help="local: processes use TLS, and your own user and root may use plaintext. require: TLS only. "
    "off: no certificates. Kept across restarts.  [default: local; off with grpcio]",
)
@transport_option(
    "gRPC implementation of its processes (env SYNOD_TRANSPORT). Kept across restarts.  [default: builtin]"
)
@option(
    "--balancer/--no-balancer",
    default=None,
    help="Run a load balancer (HAProxy) at 127.0.0.1. Kept across restarts.  [default: if it is found]",
)
@option(
    "--detect/--no-detect",
    default=True,
    envvar="SYNOD_DETECT",
    help="Look for Docker and HAProxy, and use what is found (env SYNOD_DETECT).",
)
@dialect_options
@option("--detach", is_flag=True, help="Return when the cluster is ready, and leave it running.")
@timeout_option(30.0, "How long to wait until the cluster is ready.")
@option("--chaos", is_flag=True, help="Kill, pause and restart nodes under load, and check the results.")
@option("--seed", type=click.IntRange(0), help="With --chaos: the random seed.  [default: a new one]")
@json_option
def up(
    folder: Path,
    runtime: str | None,
    ignore_images: bool | None,
    docker_socket: Path | None,
    rejoin: str | None,
    dns: int | None,
    healthy_after: float | None,
    tls: str | None,
    transport: str | None,
    balancer: bool | None,
    detect: bool,
    detach: bool,
    timeout_s: float,
    chaos: bool,
    seed: int | None,
    as_json: bool,
    **given: Any,
) -> None:
    """Start a local cluster.

    Creates the cluster in --dir, or restarts it. Without --detach it runs in the foreground; Ctrl-C stops
    it and keeps the data. Running processes are left alone, so `synod up --detach` also restarts a node
    that was killed.

    With --chaos, nodes are killed, paused and restarted under load, and every response is checked. Exit
    code 1 if a guarantee was violated.
    """
    if detach and chaos:
        raise misuse("--chaos cannot be combined with --detach")
    dialects = take_dialects(given)
    layout = Layout(**given)
    cluster = _plan(folder, layout)
    _set_connections(cluster, tls, transport)
    cluster.set_provides()
    if ignore_images is not None:
        cluster.set_ignore_images(ignore_images)
    agents = _agents(cluster, layout)
    with_docker = partial(use_docker, cluster, runtime=runtime, given=docker_socket, looks=detect)
    of_haproxy = use_haproxy(cluster, balancer, looks=detect and bool(agents))
    for line in filter(None, (with_docker(agents), of_haproxy)):
        if not as_json:
            click.echo(line, err=True)
    for dialect in dialects:
        plan_dialect(cluster, *dialect)
    if rejoin:
        cluster.set_rejoin(rejoin)
    if dns is not None:
        cluster.set_dns(dns)
    if healthy_after is not None:
        cluster.set_healthy_after(healthy_after)
    start = partial(_start, cluster, layout, with_docker, timeout_s, as_json)
    with _signals_as_interrupts():
        if detach:
            start()
            _show(cluster, as_json)
            return
        cluster.adopt_supervisor()
        try:
            start()
            try:
                _show(cluster, as_json)
                if chaos:
                    _harm(cluster, seed)
                _watch(cluster, as_json)
            except KeyboardInterrupt:
                _stop_in_order(cluster, as_json)
            except BaseException:
                _stop_in_order(cluster, quiet=True)
                raise
        finally:
            cluster.release_supervisor()


@click.command(epilog=examples("synod down", "synod down --dir /tmp/c1"))
@dir_option
@json_option
def down(folder: Path, as_json: bool) -> None:
    """Stop a local cluster, keeping its data.

    Stops agents and their tasks, then nodes; `synod up` starts them again. Only processes that the cluster
    in --dir started are stopped.
    """
    cluster = load_local(folder)
    running = cluster.running()
    tasks = len(cluster.tasks())
    with progress(f"stopping {_count(running, tasks)}", quiet=as_json or not (running or tasks)):
        killed = cluster.stop()
    text = (
        _stopped(cluster, running, tasks)
        if running or tasks
        else f"nothing is running in {shown_path(cluster.folder)}"
    )
    emit(as_json, {"stopped": sorted(running), "killed": sorted(killed), "tasks": tasks}, text)
    if killed and not as_json:
        warn(f"{KILLED}: {', '.join(sorted(killed))}")


def _stopped(cluster: LocalCluster, running: Iterable[str], tasks: int) -> str:
    return f"stopped {_count(running, tasks)}; the data stays in {shown_path(cluster.folder)}"


def _plan(folder: Path, layout: Layout) -> LocalCluster:
    """Return the cluster of ``folder``, made if there is none; refuse what contradicts its plan.

    A plan that was never used, because the first start failed, contradicts nobody.
    """
    nodes, agents, schedulers, base_port, api_port = layout
    try:
        cluster = LocalCluster.load(folder)
        contradiction, hint = _contradiction(cluster, nodes, base_port)
        if not contradiction:
            return cluster
        if not cluster.unused:
            raise misuse(contradiction, hint)
        cluster.discard()
    except NoCluster:
        pass
    base = BASE_PORT if base_port is None else base_port
    return LocalCluster.create(
        folder,
        nodes=NODES if nodes is None else nodes,
        agents=AGENTS if agents is None else agents,
        base_port=base,
        schedulers=schedulers if schedulers is not None else SCHEDULERS if agents != 0 else 0,
        api_port=_api_port(base, agents) if api_port is None else api_port,
        agent_size=share(agents or AGENTS),
        tls="local",
        node_args=["--bound-history"],
    )


def _set_connections(cluster: LocalCluster, tls: str | None, transport: str | None) -> None:
    """Apply --tls and --transport. Under grpcio a cluster with --tls local runs in plaintext, and says so."""
    why = "grpcio cannot serve plaintext and TLS on one port"
    if tls == "local" and (transport or cluster.transport) == GRPCIO:
        raise misuse(f"--tls local needs --transport builtin: {why}", "Omit it, or use --tls require.")
    cluster.set_tls(tls)
    if transport:
        cluster.set_transport(transport)
    if cluster.transport == GRPCIO and cluster.tls == "off" and tls is None:
        click.echo(f"TLS is off, since {why}. For mutual TLS, use --tls require.", err=True)


def _api_port(base_port: int, agents: int | None) -> int:
    """Return where the API of a new cluster is served: where there is something to run tasks."""
    port = base_port + API_PORT_ABOVE
    return port if agents != 0 and port < 65_536 else 0


def _contradiction(cluster: LocalCluster, nodes: int | None, base_port: int | None) -> tuple[str, str]:
    """Return what is asked for against the plan, and what to do in its place. More nodes are no
    contradiction: they join. Fewer are: which ones are to go is not for this command to guess."""
    there, present = shown_path(cluster.folder), cluster.nodes
    if nodes is not None and nodes < len(present) and not cluster.unused:
        leaving = [f"`synod member remove {node}`" for node in sorted(present)[nodes:][::-1]]
        return (
            f"the cluster in {there} has {len(present)} nodes, not {nodes}",
            f"To shrink it, remove nodes while it runs, such as with {', '.join(leaving)}.",
        )
    if nodes is not None and nodes != len(present) and cluster.unused:
        return f"the cluster in {there} was configured with {len(present)} nodes", ""
    first = cluster.nodes[0]
    if base_port is not None and cluster.endpoint(first) != f"127.0.0.1:{base_port + first}":
        return (
            f"node {first} of the cluster in {there} has the address {cluster.endpoint(first)}",
            "Omit the option to restart it, or choose another --dir for a new cluster.",
        )
    return "", ""


def _agents(cluster: LocalCluster, layout: Layout) -> list[int]:
    return cluster.agents if layout.agents is None else cluster.first_agents(layout.agents)


def _start(
    cluster: LocalCluster,
    layout: Layout,
    with_docker: Callable[[list[int]], str],
    timeout_s: float,
    quiet: bool,
) -> None:
    """Start what does not run (of the agents: the first ``agents``) and wait until it is ready; then
    let the cluster grow to ``nodes``. The API is served on ``api_port``, or where it was before.

    What was started by a start that fails or is interrupted is stopped again; what ran before is
    not touched.
    """
    nodes, _, schedulers, _base_port, api_port = layout
    before, planned = cluster.running(), {f"node-{node}" for node in cluster.nodes}
    try:
        cluster.require_api_port(api_port)
        started = cluster.start(agents=False)
        with progress(
            f"starting {_count(started)}" if started else "waiting for the nodes", quiet=quiet
        ) as tell:
            cluster.wait_ready(timeout_s, on_wait=tell)
            if cluster.grow(nodes or 0, timeout_s, on_wait=tell):
                cluster.wait_ready(timeout_s, on_wait=tell)
            removed = forget_removed(cluster, timeout_s)
            if removed:  # new agents may take their places
                with_docker(_agents(cluster, layout))
            for number in _agents(cluster, layout):
                cluster.start_agent(number)
            cluster.start_pool_agents()
            if api_port == 0:
                cluster.drop_api()
            elif api_port or cluster.api_endpoint:
                cluster.start_api(api_port)
            tell("waiting for the agents")
            cluster.wait_agents(timeout_s)
            last = cluster.start_schedulers(schedulers) + cluster.start_extras()
            wait_api(cluster, timeout_s)
            wait_dialects(cluster, timeout_s)
            wait_programs(cluster, last, min(timeout_s, PROGRAMS_S_MAX))
    except BaseException:
        # But not a node that has joined since: the others may count on its vote.
        joined = {f"node-{node}" for node in cluster.nodes} - planned
        cluster.stop(only=set(cluster.running()) - set(before) - joined)
        raise
    with contextlib.suppress(OSError):  # it goes on where nobody reads it
        for number in () if quiet else removed:
            click.echo(f"agent-{number} is not started: its instance was removed permanently", err=True)


def _show(cluster: LocalCluster, as_json: bool) -> None:
    api, programs = view_api(cluster), view_programs(cluster)
    views = cluster.status()
    problems = of_settings([view.said for view in views if view.said])
    warnings = [problem for problem in problems if problem.type is not ProblemType.UNSAFE]
    show_views(views, cluster.cluster_id, as_json, api, programs, warnings)
    for line in () if as_json else dialect_lines(cluster):
        click.echo(line)


def _say_where(cluster: LocalCluster, quiet: bool) -> None:
    if quiet:
        return
    where = "" if cluster.folder == Path(".synod").absolute() else f" --dir {shown_path(cluster.folder)}"
    agents = [name for name in cluster.running() if name.startswith("agent-")]
    click.echo(
        f"\n{_count(agents) + '. ' if agents else ''}Logs: {shown_path(cluster.log('node-1').parent)}/*.log"
    )
    tries = [
        f"synod put greeting hello{where} && synod tail --after 0{where}",
        f"synod run{where} -- sh -c 'echo hello; sleep 60'",
    ]
    if cluster.extra(BALANCER) and any(cluster.runtime_of(number)[1] for number in cluster.agents):
        tries.insert(0, f"synod service create web{where} --image nginx --port 80 --expose 8080 --count 3")
    click.echo("Try in another terminal:  " + f"\n{'':26}".join(tries))
    if cluster.transport == GRPCIO:
        click.echo(
            f"Nodes serve with grpcio. For etcd's JSON and join tokens: {', '.join(cluster.direct_endpoints)}"
        )
    if cluster.tls == "require":
        click.echo(
            f"Programs need an identity:  export SYNOD_IDENTITY={shlex.quote(str(cluster.identity()))}"
        )
    region = "AWS_REGION=us-east-1 AWS_DEFAULT_REGION=us-east-1"  # SDKs differ in which they read
    if cluster.api_endpoint and cluster.tls == "require":
        click.echo(f"The ECS API needs an access key:  synod user create me --admin{where}")
        click.echo(f"  export AWS_ENDPOINT_URL=https://{cluster.api_endpoint} {region}")
        click.echo(f"  export AWS_CA_BUNDLE={shlex.quote(str(cluster.trusted))}")
    elif cluster.api_endpoint:
        click.echo("The ECS API, with aws-cli or boto3 (any keys and region will do):")
        click.echo(f"  export AWS_ENDPOINT_URL=http://{cluster.api_endpoint} {region}")
        click.echo("  export AWS_ACCESS_KEY_ID=any AWS_SECRET_ACCESS_KEY=any")
        click.echo("  aws ecs list-container-instances")
    if cluster.api_endpoint:
        click.echo(f"See it in the browser:  synod console{where}")
    click.echo("Ctrl-C stops the cluster; its data stays.")


def _harm(cluster: LocalCluster, seed: int | None) -> None:
    """Harm the cluster until interrupted; fail where it breaks a promise."""
    seed = random.SystemRandom().randrange(10**6) if seed is None else seed
    try:
        with cluster.as_operator():
            run_episodes(cluster, seed, tell=click.echo, is_tty=sys.stdout.isatty())
    except Violated as violated:
        raise CommandFailed(str(violated), hint=f"To repeat it: synod up --chaos --seed {seed}") from None


def _watch(cluster: LocalCluster, quiet: bool) -> None:
    """Stay until nothing runs any more; say what ends."""
    before, pooled = set(cluster.running()), {plan.name for plan in cluster.pool_agents}
    _say_where(cluster, quiet)
    while before:
        time.sleep(WATCH_INTERVAL_S)
        now = set(cluster.running())
        kept = {plan.name for plan in cluster.pool_agents if not plan.gone}
        given_back, pooled = pooled - kept, pooled | kept
        for name in sorted(before - now):
            if name in given_back:
                click.echo(f"{name} was stopped: its pool no longer needs it", err=True)
                continue
            if cluster._was_stopped(name):
                click.echo(f"{name} was stopped", err=True)
                continue
            code = cluster.exit_code(name)
            how = "" if code is None else f" (signal {-code})" if code < 0 else f" (exit code {code})"
            click.echo(f"{name} exited{how}; log: {shown_path(cluster.log(name))}", err=True)
            if now:
                click.echo("  restart it with `synod up --detach`", err=True)
        for name in sorted(now - before):
            click.echo(f"{name} is running", err=True)
        before = now
    if not quiet:
        click.echo("all processes have exited")


def _stop_in_order(cluster: LocalCluster, quiet: bool) -> None:
    """Stop all of it; a second Ctrl-C kills what has not ended yet."""
    running, tasks = cluster.running(), len(cluster.tasks())
    if not (running or tasks):
        return
    try:
        with progress(f"stopping {_count(running, tasks)}", quiet=quiet):
            killed = cluster.stop()
    except KeyboardInterrupt:
        killed = list(cluster.running())
        cluster.kill_all()
    if not quiet:
        click.echo(_stopped(cluster, running, tasks))
    if killed:
        raise CommandFailed(f"{KILLED}: {', '.join(sorted(killed))}")


def _count(names: Iterable[str], tasks: int = 0) -> str:
    """Return such as "3 nodes, 2 agents and 1 task"."""
    kinds = [kind_of(name) for name in names] + ["task"] * tasks
    counts = [(kinds.count(kind), kind) for kind in ("node", *reversed(KINDS), "task")]
    parts = [f"{number} {kind}{'s' if number > 1 else ''}" for number, kind in counts if number]
    return enumerated(parts) or "nothing"


@contextlib.contextmanager
def _signals_as_interrupts() -> Iterator[None]:
    """Let SIGTERM and a closed terminal (not under ``nohup``) stop the cluster in order, as Ctrl-C does."""

    def interrupt(_number: int, _frame: object) -> None:
        # The shell and the kernel both tell of a closed terminal: the second time is no second Ctrl-C.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        raise KeyboardInterrupt

    heeded = [n for n in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(n) is not signal.SIG_IGN]
    before = {number: signal.signal(number, interrupt) for number in heeded}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
