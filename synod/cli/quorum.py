"""``synod quorum``: connectivity between nodes, and why there is or is no leader."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from journal.once import statuses
from journal.security.access import Access, find_access
from journal.types import NodeId
from synod.admin.quorum import Asked, Diagnosis, Reach, diagnose
from synod.cli.common import load_local, or_machine
from synod.cli.failures import UNAVAILABLE
from synod.cli.options import examples, identity_options, json_option, nodes_options, timeout_option
from synod.cli.output import emit_json, table

ROUNDS_MAX = 3
"""Nodes name members that were not asked yet; those may name others."""


@click.command(
    epilog=examples(
        "synod quorum",
        "synod quorum --endpoints 10.0.0.1:7401      one address is enough",
        "synod quorum --json | jq -r .diagnosis",
    )
)
@nodes_options
@identity_options
@timeout_option(2.0)
@json_option
def quorum(
    endpoints: tuple[str, ...] | None,
    folder: Path,
    identity: Path | None,
    tls: str | None,
    timeout_s: float,
    as_json: bool,
) -> int:
    """Diagnose connectivity and leader election.

    Asks every node about every other. A row shows which nodes one can reach: "no" if the other has not
    heard from it for three seconds, "?" if neither responds. Exit code 3 if there is no leader.
    """
    endpoints, identity = or_machine(endpoints, folder, identity)
    asked = _ask(endpoints, folder, timeout_s, find_access(identity, tls))
    found = diagnose(asked)
    if as_json:
        emit_json(found.as_json(asked))
    else:
        _show(found, asked)
    return 0 if found.leader is not None else UNAVAILABLE


def _ask(
    endpoints: Sequence[str] | None, folder: Path, timeout_s: float, access: Access | None
) -> list[Asked]:
    """Ask the named nodes, or those of the local cluster, and then every member that those name."""
    asked: dict[str, Asked] = {}
    more = list(endpoints or ())
    if endpoints is None:
        local = load_local(folder)
        access = access or (local.access if local.running() else None)
        for view in local.status(timeout_s):
            state = view.role if view.role in ("down", "paused") else "silent"
            asked[view.endpoint] = Asked(view.endpoint, view.said, NodeId(view.node), state, view.why)
    for _ in range(ROUNDS_MAX):
        numbers = {
            member.endpoint: member.node
            for one in asked.values()
            if one.said is not None
            for member in one.said.members
        }
        known = {one.said.node for one in asked.values() if one.said is not None}
        more += [at for at, node in numbers.items() if at not in asked and node not in known]
        if not more:
            break
        for endpoint, answer in statuses(more, None, timeout_s, access).items():
            if isinstance(answer, str):
                asked[endpoint] = Asked(endpoint, None, numbers.get(endpoint), why=answer)
            else:
                asked[endpoint] = Asked(endpoint, answer, answer.node)
        more = []
    # Who was asked before anybody had said its number.
    return [replace(one, node=one.node or numbers.get(one.endpoint)) for one in asked.values()]


def _show(found: Diagnosis, asked: Sequence[Asked]) -> None:
    nodes, rows = [member.node for member in found.members], []
    for view in found.views(asked):
        links = [_cell(found.matrix.get((view["node"], to))) for to in nodes]
        role = "learner" if "ballot" in view and not view["voter"] else view["role"]
        facts = (view.get("ballot", "-"), view.get("leader") or "-", view.get("lag", "-"), view["health"])
        rows.append((view["node"], *links, role, *facts))
    if rows:
        columns = ("from", *(f"to {node}" for node in nodes), "role", "ballot", "leader", "lag", "health")
        table(columns, rows, right=("from", "lag"))
        click.echo()
    click.echo(found.sentence)
    for detail in found.details:
        click.echo(f"  {detail}")


def _cell(reach: Reach | None) -> str:
    if reach is None:
        return "·"
    if reach.ok is None:
        return "?"
    if not reach.ok:
        return "no"
    return "yes" if reach.round_trip_s is None else f"{reach.round_trip_s * 1000:.1f} ms"
