"""``synod member``: lists the journal's members, and changes them while it runs."""

import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import click

from journal.client import Journal
from journal.client.members import is_change_applied
from journal.paxos.changes import AddLearner, Move, Promote, Remove
from journal.security.identity import Role
from journal.status import NodeMember, NodeStatus
from journal.types import NodeId
from journal.util.endpoints import host_of
from synod.admin import members as steps
from synod.admin.identities import create_token
from synod.cli.common import Target, shown_path, target_options, with_journal
from synod.cli.failures import misuse
from synod.cli.options import NODE, Duration, examples, option, parse_address, parse_members
from synod.cli.output import emit, emit_table, progress
from synod.local import LocalCluster
from synod.local.state import HOST

PATIENCE_S = 600.0

node_dir_option = option(
    "--node-dir",
    metavar="DIR",
    help="The new node's data directory, for the printed command.  [default: node-N]",
)


def _new_member(text: str) -> tuple[int, str]:
    members = parse_members(text)
    if len(members) != 1:
        raise click.BadParameter(f"expected one NODE=HOST:PORT, got {text!r}")
    return members.popitem()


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
        return await steps.statuses_of(journal, await journal.members(), min(2.0, target.timeout_s))

    rows = [_row(each, status) for each, status in with_journal(target, ask)]
    columns = ("node", "endpoint", "member", "role", "applied", "lag", "health")
    named = (row | {"member": "voter" if row["voter"] else "learner"} for row in rows)
    cells = ([row.get(column, "-") for column in columns] for row in named)
    emit_table(target.as_json, {"members": rows}, columns, cells, right=("node", "applied", "lag"))


@member.command(
    epilog=examples(
        "synod member add 4=10.0.0.4:7401",
        "",
        "It prints the command that starts the new node; `synod member promote 4` lets it vote as soon as",
        "it has caught up. In a cluster of `synod up` the node is started as well.",
    )
)
@target_options
@click.argument("new", type=_new_member, metavar="NODE=HOST:PORT")
@node_dir_option
def add(target: Target, new: tuple[int, str], node_dir: str | None) -> None:
    """Add a node as a learner, with an unused number."""
    node, endpoint = new
    local, change = _local(target, endpoint), AddLearner(NodeId(node), endpoint)

    async def run(journal: Journal) -> tuple[bool, str, tuple[NodeMember, ...]]:
        made = await steps.ensure(journal, change)
        members = await steps.settled(journal, change)
        return made, await _command(journal, node, endpoint, members, node_dir, local), members

    made, command, members = with_journal(target, run)
    started = _start(node, endpoint, command, local)
    lines = [
        f"node {node} at {endpoint} is {'now' if made else 'already'} a member; it does not vote yet",
        started,
        f"Then promote it, which waits until it has caught up:  synod member promote {node}",
    ]
    if any(each.node == node and each.voter for each in members):
        lines = [f"node {node} at {endpoint} is already a voter"]
    document = {"added": made, "members": _json(members), "command": command, "started": local is not None}
    emit(target.as_json, document, *lines)


@member.command(
    epilog=examples(
        "synod member promote 4", "synod member promote 4 --patience 0      fail unless it has caught up"
    )
)
@target_options
@click.argument("node", type=NODE)
@option(
    "--patience",
    "patience_s",
    type=Duration(0),
    default=PATIENCE_S,
    help="How long to wait until it has caught up; 0: do not wait.",
)
def promote(target: Target, node: int, patience_s: float) -> None:
    """Promote a learner to voter once it has caught up."""
    change = Promote(NodeId(node))

    async def run(journal: Journal, tell: Callable[[str], None]) -> tuple[bool, tuple[NodeMember, ...]]:
        members = await journal.members()
        if is_change_applied(change, members):
            return False, members
        endpoint = next((each.endpoint for each in members if each.node == node), "")
        await steps.promote(journal, node, endpoint, patience_s, tell)
        return True, await steps.settled(journal, change)

    made, members = _in_steps(target, f"promoting node {node}", run)
    emit(
        target.as_json,
        {"changed": made, "members": _json(members)},
        f"node {node} is {'now' if made else 'already'} a voter",
    )


@member.command(
    epilog=examples(
        "synod member move 2 10.0.0.9:7401",
        "",
        "Then stop node 2, move its data directory, and start it at the new address. If the cluster is",
        "down because all addresses changed, run `synod node --moved` on each node (docs/guides/members.md).",
    )
)
@target_options
@click.argument("node", type=NODE)
@click.argument("endpoint", type=parse_address, metavar="HOST:PORT")
def move(target: Target, node: int, endpoint: str) -> None:
    """Change a member's address.

    It keeps its number, data and vote. Move it before or after this command: until it runs at the new
    address, the old one is used. A node of `synod up` is restarted.
    """
    local = _local(target, endpoint)

    async def run(journal: Journal) -> tuple[str, bool, str, tuple[NodeMember, ...]]:
        was, answers = await steps.move(journal, node, endpoint)
        words = steps.start_words(node, endpoint, "DIR", await journal.status())
        members = await steps.settled(journal, Move(NodeId(node), endpoint))
        return was, answers, shlex.join(words), members

    was, answers, command, members = with_journal(target, run)
    if local is not None and was != endpoint:
        local.move_node(was, endpoint)
        answers = True
    facts = {"moved": was != endpoint, "from": was, "answers": answers, "command": command}
    start = (
        f"It is not running there yet. Stop it, and start it there with its data directory:\n\n  {command}\n"
    )
    emit(
        target.as_json,
        {**facts, "members": _json(members)},
        f"the address of node {node} "
        + (f"is already {was}" if was == endpoint else f"changed from {was} to {endpoint}"),
        "" if answers else start,
    )


@member.command(
    epilog=examples(
        "synod member remove 3",
        "synod member remove 1         the leader transfers leadership first",
    )
)
@target_options
@click.argument("node", type=NODE)
def remove(target: Target, node: int) -> None:
    """Remove a voter or learner permanently.

    Its process stays idle until you stop it; a node of `synod up` is stopped. To rejoin, it needs an empty
    directory and a new number.
    """
    change = Remove(NodeId(node))

    async def run(journal: Journal) -> tuple[bool, tuple[NodeMember, ...]]:
        made = await steps.ensure(journal, change)
        return made, await steps.settled(journal, change)

    made, members = with_journal(target, run)
    lines = [f"node {node} was {'removed' if made else 'already removed'}"]
    if (local := _local(target)) and node in local.nodes:
        local.forget_node(node)
        lines.append(f"it is stopped; its data in {shown_path(local.node_folder(node))} is no longer needed")
    emit(target.as_json, {"changed": made, "members": _json(members)}, *lines)


@member.command(
    epilog=examples(
        "synod member replace 3 4=10.0.0.4:7401",
        "",
        "If it is interrupted, run it again to resume.",
    )
)
@target_options
@click.argument("old", type=NODE)
@click.argument("new", type=_new_member, metavar="NEW=HOST:PORT")
@node_dir_option
@option(
    "--patience",
    "patience_s",
    type=Duration(0, min_open=True),
    default=PATIENCE_S,
    help="How long to wait until the new node has caught up.",
)
def replace(target: Target, old: int, new: tuple[int, str], node_dir: str | None, patience_s: float) -> None:
    """Replace a node whose disk or machine is lost.

    The new node is added, catches up and is promoted; then OLD is removed.
    """
    node, endpoint = new
    local = _local(target, endpoint)

    async def run(journal: Journal, tell: Callable[[str], None]) -> tuple[NodeMember, ...]:
        command = await _command(journal, node, endpoint, await journal.members(), node_dir, local)

        def start() -> None:
            started = _start(node, endpoint, command, local)
            if not target.as_json:
                click.echo(started)

        return await steps.replace(journal, old, node, endpoint, patience_s, tell, start)

    members = _in_steps(target, f"replacing node {old} with node {node}", run)
    here = _local(target)
    if here is not None and old in here.nodes:
        here.forget_node(old)
    text = f"node {node} is now a voter in place of node {old}, which was removed"
    emit(target.as_json, {"replaced": old, "by": node, "members": _json(members)}, text)


def _local(target: Target, endpoint: str | None = None) -> LocalCluster | None:
    """Return the cluster of `synod up` that is spoken to, if it is one (and ``endpoint`` is of its host)."""
    if target.folder is None:
        return None
    if endpoint is not None and endpoint.rpartition(":")[0] != HOST:
        raise misuse(
            f"the cluster in {shown_path(target.folder)} is on this machine only, at {HOST}",
            "Name the nodes with --endpoints to add a node on another machine.",
        )
    return LocalCluster.load(target.folder)


async def _command(
    journal: Journal,
    node: int,
    endpoint: str,
    members: Sequence[NodeMember],
    node_dir: str | None,
    local: LocalCluster | None,
) -> str:
    """Return the command that starts a new node: with the members that respond, and a token if needed."""
    folder = node_dir or (f"node-{node}" if local is None else shown_path(local.node_folder(node)))
    others = [each for each in members if each.node != node]
    responding = [
        each for each, status in await steps.statuses_of(journal, others) if not isinstance(status, str)
    ]
    words = steps.start_words(node, endpoint, folder, await journal.status())
    peers = ",".join(f"{each.node}={each.endpoint}" for each in responding or others)
    words += ["--members", peers, "--join"]
    if local is None and journal.credentials is not None:
        words += ["--join-token", str(await create_token(journal, Role.NODE, str(node), [host_of(endpoint)]))]
        words += await steps.join_words(journal)
    return shlex.join(words)


def _start(node: int, endpoint: str, command: str, local: LocalCluster | None) -> str:
    """Start a new node if the cluster is a local one; return what to tell the user."""
    if local is None:
        return f"Start it on its machine (later starts need neither --members nor --join):\n\n  {command}\n"
    local.add_joiner(node, endpoint)
    local.start_node(node)
    return f"node {node} is started; its log: {shown_path(local.log(f'node-{node}'))}"


def _in_steps[T](
    target: Target, text: str, run: Callable[[Journal, Callable[[str], None]], Awaitable[T]]
) -> T:
    """Show each step once where nobody sees a spinner: what a long command waits for must be known."""
    last = ""

    def say(more: str) -> None:
        nonlocal last
        if more != last:
            click.echo(f"  {more}", err=True)
        last = more

    with progress(text, quiet=target.as_json) as spin:
        tell = spin if target.as_json or sys.stderr.isatty() else say
        return with_journal(target, lambda journal: run(journal, tell), forever=True)


def _json(members: Sequence[NodeMember]) -> list[dict[str, Any]]:
    return [each._asdict() for each in sorted(members)]


def _row(each: NodeMember, said: NodeStatus | str) -> dict[str, Any]:
    row: dict[str, Any] = each._asdict()
    if isinstance(said, str):
        return {**row, "role": "unreachable", "health": said}
    return {**row, "role": said.role, "applied": said.applied, "lag": said.lag, "health": said.health}
