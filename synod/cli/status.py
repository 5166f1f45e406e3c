"""``synod status``: the health of a cluster's nodes and its other local processes, and problems elsewhere."""

import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from cluster.status.problems import Problem, ProblemType
from cluster.syntax.sizes import size
from journal.once import statuses
from journal.security.access import Access, find_access
from synod.cli.common import load_local, machine_here, or_machine
from synod.cli.failures import UNAVAILABLE, unavailable
from synod.cli.options import (
    Duration,
    examples,
    identity_options,
    json_option,
    nodes_options,
    option,
    timeout_option,
)
from synod.cli.output import emit_json, next_table, progress, table, warn
from synod.cli.status_problems import find_problems
from synod.local.api import ApiView, view_api
from synod.local.programs import ProgramView, view_programs
from synod.local.view import NodeView, votes_of, what_is_missing
lazy from synod.machine.probes import view_machine

WAIT_S = 60.0
POLL_S = 0.25
DIVERGENCE = (ProblemType.NODE_DIVERGED, ProblemType.NODE_DISPUTED)


@click.command(
    epilog=examples(
        "synod status",
        "synod status --json | jq -r '.nodes[] | select(.role == \"leader\") | .pid'",
        "synod status --endpoints 10.0.0.1:7401,10.0.0.2:7401",
        "synod status --wait && ./load-data        for scripts: wait until the cluster is ready",
    )
)
@nodes_options
@identity_options
@timeout_option(2.0)
@option(
    "--wait",
    "wait_s",
    type=Duration(0),
    is_flag=False,
    flag_value=WAIT_S,
    metavar="[SECONDS]",
    help="Wait until all queried nodes (of a local cluster: all running ones) follow the same leader, "
    f"have nearly caught up, and are not stalled; exit code 3 on timeout.  [without SECONDS: {WAIT_S:g}]",
)
@json_option
def status(
    endpoints: tuple[str, ...] | None,
    folder: Path,
    identity: Path | None,
    tls: str | None,
    timeout_s: float,
    wait_s: float | None,
    as_json: bool,
) -> int:
    """Show the health of nodes and other processes.

    Lists each node's role, ballot, revision, lag and disk. Exit code 3 if no node responds, if nodes have
    diverged, or with --wait if they are not ready in time.
    """
    api, programs = None, []
    if endpoints is None and os.geteuid() == 0 and (here := machine_here(folder)):
        programs = view_machine(here, timeout_s)
    ask = _ask_members if endpoints is None else _ask_strangers
    endpoints, identity = or_machine(endpoints, folder, identity)
    if endpoints is not None:
        access = find_access(identity, tls)
        look = partial(ask, endpoints, timeout_s, access)
        views, missing = _wait_ready(look, wait_s, as_json)
        cluster_id = next((view.said.cluster for view in views if view.said), None)
    else:
        cluster = load_local(folder)
        views, missing = _wait_ready(partial(cluster.status, timeout_s), wait_s, as_json)
        cluster_id, access = cluster.cluster_id, cluster.access
        api, programs = view_api(cluster, timeout_s), view_programs(cluster, timeout_s)
    problems = find_problems({view.endpoint: view.said for view in views if view.said}, timeout_s, access)
    show_views(views, cluster_id, as_json, api, programs, problems)
    if endpoints is not None and not all(view.said for view in views) and (unasked := _unasked(views)):
        warn(f"the endpoints may be outdated: they lack the members at {', '.join(unasked)}")
    if missing:
        raise unavailable(f"not ready after {wait_s:g} s: {missing}", "")
    has_diverged = any(problem.type in DIVERGENCE for problem in problems)
    return 0 if any(view.said for view in views) and not has_diverged else UNAVAILABLE


def _wait_ready(
    poll: Callable[[], Sequence[NodeView]], wait_s: float | None, quiet: bool
) -> tuple[Sequence[NodeView], str]:
    """Poll until the nodes are ready or ``wait_s`` is over (None: once); return them, and what is missing."""
    if wait_s is None:
        return poll(), ""
    deadline = time.monotonic() + wait_s
    with progress("waiting", quiet=quiet) as tell:
        while True:
            views = poll()
            missing = what_is_missing(views).replace("node 0 ", "a node ")  # its number is not known
            if not missing or time.monotonic() >= deadline:
                return views, missing
            tell(missing)
            time.sleep(POLL_S)


def _ask_members(endpoints: Sequence[str], timeout_s: float, access: Access | None) -> list[NodeView]:
    """Also ask the members that have joined since this machine last updated its endpoints."""
    views = _ask_strangers(endpoints, timeout_s, access)
    joined = _unasked(views)
    return views + _ask_strangers(joined, timeout_s, access) if joined else views


def _unasked(views: Sequence[NodeView]) -> list[str]:
    """Return the endpoints of the members that are not among these."""
    asked = {view.endpoint for view in views}
    answered = {view.node for view in views}
    newest = max((view.said for view in views if view.said), key=lambda said: said.applied, default=None)
    members = newest.members if newest else ()
    return sorted({member.endpoint for member in members if member.node not in answered} - asked)


def _ask_strangers(endpoints: Sequence[str], timeout_s: float, access: Access | None) -> list[NodeView]:
    """Return the nodes behind addresses: nothing is known of them but what they say."""
    views = []
    answers = statuses(endpoints, None, timeout_s, access)
    for endpoint in endpoints:
        answer = answers.get(endpoint, "does not respond")
        if isinstance(answer, str):
            views.append(NodeView(0, endpoint, None, "unreachable", None, answer))
        else:
            views.append(NodeView(answer.node, endpoint, None, answer.role, answer, ""))
    return sorted(views, key=lambda view: (view.node == 0, view.node))


def show_views(
    views: Sequence[NodeView],
    cluster_id: str | None,
    as_json: bool,
    api: ApiView | None = None,
    programs: Sequence[ProgramView] = (),
    problems: Sequence[Problem] = (),
) -> None:
    votes = votes_of(views)
    if as_json:
        leader = next((view.node for view in views if view.role == "leader"), None)
        nodes = [{**view.as_json(), "member": votes.get(view.endpoint)} for view in views]
        further: dict[str, Any] = {"api": api.as_json()} if api else {}
        if programs:
            further["programs"] = [program.as_json() for program in programs]
        further["warnings"] = [
            {"name": problem.name, "text": problem.message, "alarm": problem.alarm or None}
            for problem in problems
        ]
        emit_json({"cluster": cluster_id, "leader": leader, "nodes": nodes, **further})
        return
    rows = []
    for view in views:
        said = view.said
        facts = (
            (said.ballot, said.revision, said.applied, said.lag, size(said.disk_bytes)) if said else "-----"
        )
        health = said.health if said else view.why
        votes_as = votes.get(view.endpoint, "not a member" if votes and view.node else "-")
        place = (view.name, view.endpoint, view.pid or "-", votes_as, view.role)
        rows.append((*place, *facts, health))
    columns = ("node", "endpoint", "pid", "member", "role", "ballot", "revision", "applied", "lag", "disk")
    table((*columns, "health"), rows, right=("node", "pid", "revision", "applied", "lag", "disk"))
    for problem in problems:  # whoever reads the table by a program finds it as it was
        click.echo(f"{'alarm' if problem.type.is_grave else 'warning'}: {problem}", err=True)
    if ends := [view.said.identity_ends_s for view in views if view.said and view.said.identity_ends_s]:
        modes = " and ".join(sorted({view.said.tls for view in views if view.said and view.said.tls}))
        until = time.strftime("%F %H:%M", time.gmtime(min(ends)))
        click.echo(f"TLS: {modes}; the nodes' certificates are valid until {until} UTC or later", err=True)
    if programs:
        seen = [
            (each.name, each.pid or "-", f"{each.scheme}://{each.http}/metrics", each.health)
            for each in programs
        ]
        next_table(("program", "pid", "metrics", "health"), seen, right=("pid",))
    if api is not None:
        click.echo(f"\nECS API  {api.scheme}://{api.endpoint}  pid {api.pid or '-'}  {api.health}")
        click.echo(f"Console  {api.scheme}://{api.endpoint}/console/")
