"""``synod member``: who agrees on the journal, and how that is changed while it runs."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import (
    Number,
    Target,
    examples,
    parse_address,
    shown_path,
    target_options,
    with_journal,
)
from synod.cli.failures import misuse
from synod.cli.output import emit_json, progress, table

if TYPE_CHECKING:
    from journal.client import Journal
    from journal.status import NodeMember, NodeStatus
    from synod.local import LocalCluster

number = click.IntRange(1, 2**32 - 1)
PATIENCE_S = 600.0


def _patience_option(text: str, least_s: float | None = None) -> Callable[[Callable[..., Any]], Any]:
    """Return the option that says how long a learner may take; ``least_s`` None: some time."""
    return click.option(
        "--patience",
        "patience_s",
        type=Number(min=least_s or 0, min_open=least_s is None),
        default=PATIENCE_S,
        show_default=True,
        metavar="SECONDS",
        help=text,
    )


@click.group(
    epilog=examples(
        "synod member list",
        "synod member add 4=10.0.0.4:7401      a learner: it replicates, and does not vote",
        "synod member promote 4                it votes as soon as it has caught up",
        "synod member move 2 10.0.0.9:7401     the same node and data, at another address",
        "synod member remove 3                 permanently: its number is never reused",
        "synod member replace 3 4=10.0.0.4:7401",
    )
)
def member() -> None:
    """List and change the journal's members.

    Voters decide commits; learners replicate, and serve reads and tails. Changes are made one at a time.
    Exit code 2 if a change would lose the quorum.
    """


@member.command("list", epilog=examples("synod member list", "synod member list --json | jq '.members'"))
@target_options
def list_(target: Target) -> None:
    """List the members and their status."""

    async def ask(journal: Journal) -> list[tuple[NodeMember, NodeStatus | str]]:
        import trio

        from journal.errors import JournalError

        found: dict[int, NodeStatus | str] = {}
        members = await journal.members()

        async def look(node: int, endpoint: str) -> None:
            try:
                found[node] = await journal.status(endpoint, timeout_s=min(2.0, target.timeout_s))
            except JournalError as error:
                found[node] = str(error)

        async with trio.open_nursery() as nursery:
            for each in members:
                nursery.start_soon(look, each.node, each.endpoint)
        return [(each, found[each.node]) for each in sorted(members)]

    rows = with_journal(target, ask)
    if target.as_json:
        emit_json({"members": [_row_json(*row) for row in rows]})
        return
    columns = ("node", "endpoint", "member", "role", "applied", "lag", "health")
    cells: list[tuple[object, ...]] = []
    for each, said in rows:
        kind = _kind(each)
        if isinstance(said, str):
            cells.append((each.node, each.endpoint, kind, "unreachable", "-", "-", said))
        else:
            cells.append((each.node, each.endpoint, kind, said.role, said.applied, said.lag, said.health))
    table(columns, cells, right=("node", "applied", "lag"))


@member.command(
    epilog=examples(
        "synod member add 4=10.0.0.4:7401",
        "",
        "It prints the command that starts the new node; `synod member promote 4` lets it vote as soon as",
        "it has caught up. In a cluster of `synod up` the node is started as well.",
    )
)
@target_options
@click.argument("new", metavar="NODE=HOST:PORT")
@click.option(
    "--node-dir",
    metavar="DIR",
    help="The new node's data directory, for the printed command.  [default: node-N]",
)
def add(target: Target, new: str, node_dir: str | None) -> None:
    """Add a node as a learner, with an unused number."""
    node, endpoint = _parse_new(new)
    local = _local(target, endpoint)

    async def run(journal: Journal) -> tuple[bool, str, tuple[NodeMember, ...]]:
        from journal.paxos.changes import AddLearner
        from journal.types import NodeId
        from synod.admin.members import ensure, settled

        change = AddLearner(NodeId(node), endpoint)
        made = await ensure(journal, change)
        members = await settled(journal, change)
        return made, await _command(target, journal, node, endpoint, members, node_dir, local), members

    made, command, members = with_journal(target, run)
    if local is not None:
        local.add_joiner(node, endpoint)
        local.start_node(node)
    if not target.as_json and any(each.node == node and each.voter for each in members):
        click.echo(f"node {node} at {endpoint} is already a member, and votes")
        return
    if target.as_json:
        emit_json(
            {"added": made, "members": _json(members), "command": command, "started": local is not None}
        )
        return
    click.echo(f"node {node} at {endpoint} is {'now' if made else 'already'} a member; it does not vote yet")
    _say_start(node, command, local)
    click.echo(f"Then, and it waits until the node has caught up:  synod member promote {node}")


@member.command(
    epilog=examples(
        "synod member promote 4", "synod member promote 4 --patience 0      fail unless it has caught up"
    )
)
@target_options
@click.argument("node", type=number)
@_patience_option("How long to wait until it has caught up; 0: do not wait.", 0)
def promote(target: Target, node: int, patience_s: float) -> None:
    """Promote a learner to voter once it has caught up."""
    from journal.paxos.changes import Promote
    from journal.types import NodeId

    change = Promote(NodeId(node))

    async def run(journal: Journal, tell: Callable[[str], None]) -> tuple[bool, tuple[NodeMember, ...]]:
        from journal.client.members import is_made
        from synod.admin.members import promote as promote_node
        from synod.admin.members import settled

        members = await journal.members()
        if is_made(change, members):
            return False, members
        endpoint = next((each.endpoint for each in members if each.node == node), "")
        await promote_node(journal, node, endpoint, patience_s, tell)
        return True, await settled(journal, change)

    with _steps(f"promoting node {node}", target.as_json) as tell:
        made, members = with_journal(target, lambda journal: run(journal, tell), forever=True)
    _say_change(target, made, members, f"node {node} votes", f"node {node} voted already")


@member.command(
    epilog=examples(
        "synod member move 2 10.0.0.9:7401",
        "",
        "Then stop node 2, move its data directory, and start it at the new address. If the cluster is",
        "down because all addresses changed, run `synod node --moved` on each node (docs/members.md).",
    )
)
@target_options
@click.argument("node", type=number)
@click.argument("endpoint", metavar="HOST:PORT")
def move(target: Target, node: int, endpoint: str) -> None:
    """Change a member's address.

    It keeps its number, data and vote. Move it before or after this command: until it runs at the new
    address, the old one is used. A node of `synod up` is restarted.
    """
    endpoint = parse_address(endpoint, "HOST:PORT")
    local = _local(target, endpoint)

    async def run(journal: Journal) -> tuple[str, bool, str, tuple[NodeMember, ...]]:
        from journal.paxos.changes import Move
        from journal.types import NodeId
        from synod.admin.members import move as move_node
        from synod.admin.members import other_ports, settled, start_words

        was, answers = await move_node(journal, node, endpoint)
        status = await journal.status()
        words = start_words(node, endpoint, status.cluster, "DIR", other_ports(endpoint, status))
        members = await settled(journal, Move(NodeId(node), endpoint))
        return was, answers, shlex.join(words), members

    was, answers, command, members = with_journal(target, run)
    if local is not None and was != endpoint:
        local.move_node(was, endpoint)
        answers = True
    if target.as_json:
        facts = {"moved": was != endpoint, "from": was, "answers": answers, "command": command}
        emit_json({**facts, "members": _json(members)})
        return
    if was == endpoint:
        click.echo(f"node {node} is at {endpoint} for the cluster already")
    else:
        click.echo(f"node {node} is at {endpoint} for the cluster now, and no more at {was}")
    if not answers:
        click.echo(
            f"It does not run there yet. Stop it where it runs, and start it there on its folder, DIR:\n\n"
            f"  {command}\n"
        )


@member.command(
    epilog=examples(
        "synod member remove 3",
        "synod member remove 1         the leader transfers leadership first",
    )
)
@target_options
@click.argument("node", type=number)
def remove(target: Target, node: int) -> None:
    """Remove a voter or learner permanently.

    Its process stays idle until you stop it; a node of `synod up` is stopped. To rejoin, it needs an empty
    directory and a new number.
    """
    from journal.paxos.changes import Remove
    from journal.types import NodeId

    change = Remove(NodeId(node))

    async def run(journal: Journal) -> tuple[bool, tuple[NodeMember, ...]]:
        from synod.admin.members import ensure, settled

        made = await ensure(journal, change)
        return made, await settled(journal, change)

    made, members = with_journal(target, run)
    _say_change(target, made, members, f"node {node} was removed", f"node {node} was removed before")
    local = _local(target)
    if local is not None and node in local.nodes:
        local.forget_node(node)
        if not target.as_json:
            click.echo(
                f"it is stopped; its data in {shown_path(local.node_folder(node))} is not needed any more"
            )


@member.command(
    epilog=examples(
        "synod member replace 3 4=10.0.0.4:7401",
        "",
        "If it is interrupted, run it again to resume.",
    )
)
@target_options
@click.argument("old", type=number)
@click.argument("new", metavar="NEW=HOST:PORT")
@click.option(
    "--node-dir",
    metavar="DIR",
    help="The new node's data directory, for the printed command.  [default: node-N]",
)
@_patience_option("How long to wait until the new node has caught up.")
def replace(target: Target, old: int, new: str, node_dir: str | None, patience_s: float) -> None:
    """Replace a node whose disk or machine is lost.

    The new node is added, catches up and is promoted; then OLD is removed.
    """
    node, endpoint = _parse_new(new)
    local = _local(target, endpoint)

    async def run(journal: Journal, tell: Callable[[str], None]) -> tuple[NodeMember, ...]:
        from synod.admin.members import replace as replace_node

        command = await _command(target, journal, node, endpoint, await journal.members(), node_dir, local)

        def start() -> None:
            if local is not None:
                local.add_joiner(node, endpoint)
                local.start_node(node)
            if not target.as_json:
                _say_start(node, command, local)

        return await replace_node(journal, old, node, endpoint, patience_s, tell, start)

    with _steps(f"replacing node {old} with node {node}", target.as_json) as tell:
        members = with_journal(target, lambda journal: run(journal, tell), forever=True)
    here = _local(target)
    if here is not None and old in here.nodes:
        here.forget_node(old)
    if target.as_json:
        emit_json({"replaced": old, "by": node, "members": _json(members)})
    else:
        click.echo(f"node {node} votes in the place of node {old}, which is removed")


def _say_change(target: Target, made: bool, members: Sequence[NodeMember], done: str, already: str) -> None:
    if target.as_json:
        emit_json({"changed": made, "members": _json(members)})
    else:
        click.echo(done if made else already)


def _parse_new(text: str) -> tuple[int, str]:
    from synod.cli.programs import parse_members

    found = parse_members(text, "NODE=HOST:PORT")
    if len(found) != 1:
        raise click.BadParameter(f"expected one NODE=HOST:PORT, got {text!r}", param_hint="'NODE=HOST:PORT'")
    return found[0]


def _local(target: Target, endpoint: str | None = None) -> LocalCluster | None:
    """Return the cluster of `synod up` that is spoken to, if it is one (and ``endpoint`` is of its host)."""
    if target.folder is None:
        return None
    from synod.local import LocalCluster
    from synod.local.state import HOST

    if endpoint is not None and endpoint.rpartition(":")[0] != HOST:
        raise misuse(
            f"the cluster in {shown_path(target.folder)} is on this machine only, at {HOST}",
            "Name the nodes with --endpoints to add one of another machine.",
        )
    return LocalCluster.load(target.folder)


async def _command(
    target: Target,
    journal: Journal,
    node: int,
    endpoint: str,
    members: Sequence[NodeMember],
    node_dir: str | None,
    local: LocalCluster | None,
) -> str:
    """Return how a new node is started: like the others, told those of them that answer, and let in where
    nobody gets in unasked."""
    from synod.admin.members import alive, join_command, other_ports
    from synod.cli.identities import access_of, node_token

    folder = node_dir or (f"node-{node}" if local is None else shown_path(local.node_folder(node)))
    status = await journal.status()
    contacts = await alive(journal, [each for each in members if each.node != node]) or members
    command = join_command(node, endpoint, status.cluster, contacts, folder, other_ports(endpoint, status))
    access = access_of(target) if local is None else None
    return (
        command
        if access is None
        else f"{command} --join-token {await node_token(journal, access, node, endpoint)}"
    )


def _say_start(node: int, command: str, local: LocalCluster | None) -> None:
    if local is None:
        click.echo(
            f"Start it on its machine (later starts need neither --members nor --join):\n\n  {command}\n"
        )
    else:
        click.echo(f"node {node} is started; its log: {shown_path(local.log(f'node-{node}'))}")


@contextlib.contextmanager
def _steps(text: str, quiet: bool) -> Any:
    """Show each step once where nobody sees a spinner: what a long command waits for must be known."""
    import sys

    with progress(text, quiet=quiet) as tell:
        if quiet or sys.stderr.isatty():
            yield tell
            return
        last = ""

        def say(more: str) -> None:
            nonlocal last
            if more != last:
                click.echo(f"  {more}", err=True)
            last = more

        yield say


def _kind(each: NodeMember) -> str:
    return "voter" if each.voter else "learner"


def _json(members: Sequence[NodeMember]) -> list[dict[str, Any]]:
    return [each._asdict() for each in sorted(members)]


def _row_json(each: NodeMember, said: NodeStatus | str) -> dict[str, Any]:
    row: dict[str, Any] = each._asdict()
    if isinstance(said, str):
        return {**row, "role": "unreachable", "health": said}
    return {**row, "role": said.role, "applied": said.applied, "lag": said.lag, "health": said.health}
