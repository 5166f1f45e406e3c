"""Golden transcripts: scripted commands, and the messages and writes that the cores produce.

Modelled on etcd-io/raft's data-driven tests. A file in ``testdata`` consists of blocks::

    # comments
    > command argument...
    the expected output, line by line

Run with ``SYNOD_REWRITE=1`` to regenerate the files, and review the diff before you commit it. The commands
are the methods of ``Interpreter`` below.
"""

import os
from pathlib import Path

import pytest

from journal.entries import KIND_MEMBERSHIP, kind_of, pack_membership
from journal.paxos.config import Role
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.paxos.messages import (
    Accept,
    Accepted,
    AcceptedValue,
    Envelope,
    Heartbeat,
    HeartbeatReply,
    Learn,
    Learned,
    Message,
    Nack,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    ReadIndex,
    ReadIndexReply,
    TakeOver,
)
from journal.types import NodeId
from tests.journal.paxos.harness import Cluster, members

TESTDATA = Path(__file__).parent / "testdata"


def value(data: bytes) -> str:
    if not data:
        return "no-op"
    if kind_of(data) == KIND_MEMBERSHIP:
        return "membership"
    return data.decode()


def record(held: AcceptedValue) -> str:
    return f"{held.slot}={value(held.value)}@{held.ballot}"


def describe(message: Message) -> str:
    name = type(message).__name__
    match message:
        case PreVote(ballot, chosen):
            return f"{name} {ballot} chosen={chosen}"
        case PreVoteReply(ballot, granted, promised, chosen):
            return f"{name} {ballot} {'yes' if granted else 'no'} promised={promised} chosen={chosen}"
        case Prepare(ballot, first):
            return f"{name} {ballot} from slot {first}"
        case Promise(ballot, first, chosen, accepted):
            held = " ".join(record(one) for one in accepted) or "nothing more"
            return f"{name} {ballot} from slot {first}: {held}; chosen={chosen}"
        case Nack(ballot, promised):
            return f"{name} {ballot} promised={promised}"
        case Accept(ballot, slot, data, chosen):
            return f"{name} {slot}={value(data)}@{ballot} chosen={chosen}"
        case Accepted(ballot, slots):
            return f"{name} {ballot} slots {', '.join(str(slot) for slot in slots)}"
        case Heartbeat(ballot, chosen, probe) | HeartbeatReply(ballot, probe, chosen):
            return f"{name} {ballot} chosen={chosen} probe={probe}"
        case Learn(first, last):
            return f"{name} slots {first} to {last}"
        case Learned(chosen, entries):
            return f"{name} {' '.join(record(one) for one in entries) or 'nothing'}; chosen={chosen}"
        case ReadIndex(_):
            return name
        case ReadIndexReply(_, slot):
            return f"{name} slot={slot}"
        case TakeOver(ballot, chosen):
            return f"{name} {ballot} chosen={chosen}"
        case _:
            return name


def send(envelope: Envelope) -> str:
    return f"{envelope.sender} -> {envelope.to} {describe(envelope.message)}"


class TracingCluster(Cluster):
    """A cluster that logs each host's effects as transcript lines."""

    lines: list[str]

    def drained(self, node: NodeId, effects: Effects) -> None:
        if effects.promised is not None:
            self.lines.append(f"  {node} persists promise {effects.promised}")
        for held in effects.accepted:
            self.lines.append(f"  {node} persists {record(held)}")
        for envelope in effects.send_now:
            self.lines.append(f"  {send(envelope)}")
        for envelope in effects.send_durable:
            self.lines.append(f"  {send(envelope)}, once durable")
        for held in effects.chosen:
            self.lines.append(f"  {node} chosen {record(held)}")
        for read, slot in effects.reads:
            self.lines.append(
                f"  {node} read {read} " + ("failed" if slot is None else f"ready at slot {slot}")
            )
        for to, first, last in effects.send_entries:
            self.lines.append(f"  {node} answers {to} from its log: slots {first} to {last}")


class Interpreter:
    """The interpreter of a transcript file. Each method implements the command of the same name."""

    def __init__(self) -> None:
        self.cluster = TracingCluster(1)
        self.lines: list[str] = []

    def run(self, command: str) -> list[str]:
        name, *arguments = command.split()
        self.lines = self.cluster.lines = []
        getattr(self, name)(*arguments)
        return self.lines

    def cluster_of(self, nodes: str, *options: str) -> None:
        """Command ``cluster_of NODES [slow-disks] [learners=N] [window=N]``: create a cluster. Writes are
        durable at once, or with ``slow-disks`` only after a ``sync`` command."""
        settings = dict(option.split("=") for option in options if "=" in option)
        self.cluster = TracingCluster(
            int(nodes),
            learners=int(settings.get("learners", 0)),
            sync_at_once="slow-disks" not in options,
            window_slots_max=int(settings.get("window", 4)),
        )
        self.cluster.lines = self.lines

    def time_out(self, node: str) -> None:
        """Command ``time_out NODE``: expire the node's election timer, late enough for others to vote."""
        self.cluster.now += 5.0
        self.cluster.time_out(int(node))

    def elect(self, node: str, *voters: str) -> None:
        """Command ``elect NODE VOTER...``: elect the node with these voters, and print only the outcome."""
        self.time_out(node)
        self.talk(node, *voters)
        self.lose()
        core = self.cluster[int(node)]
        self.lines[:] = [
            f"  {node} {core.role.value} at {core.ballot}, leader {core.leader}, chosen {core.chosen}"
        ]

    def tick(self, node: str, seconds: str) -> None:
        """Command ``tick NODE SECONDS``: advance the clock, and fire that node's timers."""
        self.cluster.now += float(seconds)
        self.cluster.hosts[int(node)].tick()

    def talk(self, *arguments: str) -> None:
        """Command ``talk NODE... [Type...]``: deliver all messages (of these types) among these nodes."""
        nodes = {int(argument) for argument in arguments if argument.isdigit()}
        kinds = {argument for argument in arguments if not argument.isdigit()}

        def matches(envelope: Envelope) -> bool:
            named = not kinds or type(envelope.message).__name__ in kinds
            return envelope.sender in nodes and envelope.to in nodes and named

        while True:
            envelope = next(filter(matches, self.cluster.network), None)
            if envelope is None:
                return
            self.cluster.network.remove(envelope)
            self.deliver_one(envelope)

    def deliver_one(self, envelope: Envelope) -> None:
        self.lines.append(send(envelope))
        self.cluster.deliver(envelope)

    def lose(self, *arguments: str) -> None:
        """Command ``lose [FROM TO] [Type]``: drop the matching messages from the network."""
        nodes = [int(argument) for argument in arguments if argument.isdigit()]
        kinds = [argument for argument in arguments if not argument.isdigit()]
        for envelope in list(self.cluster.network):
            if nodes and (envelope.sender, envelope.to) != tuple(nodes):
                continue
            if kinds and type(envelope.message).__name__ not in kinds:
                continue
            self.cluster.network.remove(envelope)

    def cut(self, one: str, other: str) -> None:
        """Command ``cut A B``: cut the link between two nodes, in both directions."""
        self.cluster.cut_link(int(one), int(other))

    def sync(self, node: str) -> None:
        """Command ``sync NODE``: fsync the node's pending writes."""
        self.cluster.hosts[int(node)].sync()

    def crash(self, node: str) -> None:
        self.cluster.hosts[int(node)].crash()

    def start(self, node: str) -> None:
        self.cluster.hosts[int(node)].start()

    def propose(self, node: str, data: str) -> None:
        if self.cluster.hosts[int(node)].propose(data.encode()) is None:
            self.lines.append("  refused")

    def propose_voters(self, node: str, *voters: str) -> None:
        """Command ``propose_voters NODE VOTER...``: the node proposes a membership with these voters."""
        membership = Membership(members(*(int(voter) for voter in voters)))
        self.cluster.hosts[int(node)].propose(pack_membership(membership.pack()))

    def read(self, node: str, number: str) -> None:
        self.cluster.hosts[int(node)].read(int(number))

    def transfer(self, node: str, to: str) -> None:
        try:
            self.cluster[int(node)].transfer(NodeId(int(to)), self.cluster.now)
        except ValueError as error:
            self.lines.append(f"  refused: {error}")
        self.cluster.hosts[int(node)].drain()

    def status(self) -> None:
        for node, host in sorted(self.cluster.hosts.items()):
            if host.core is None:
                self.lines.append(f"  {node} down")
                continue
            core = host.core
            leads = f", {core.slots_in_flight} in flight" if core.role is Role.LEADER else ""
            self.lines.append(
                f"  {node} {core.role.value} at {core.ballot}, leader {core.leader},"
                f" chosen {core.chosen}{leads}"
            )


def replay(text: str) -> str:
    """Return ``text`` with each command's output regenerated."""
    interpreter = Interpreter()
    out: list[str] = []
    for line in text.splitlines():
        if line.startswith("> "):
            out.append(line)
            out.extend(interpreter.run(line[2:]))
        elif not line or line.startswith("#"):
            out.append(line)
    return "\n".join(out).rstrip("\n") + "\n"


@pytest.mark.parametrize("path", sorted(TESTDATA.glob("*.txt")), ids=lambda path: path.stem)
def test_scripted_commands_produce_the_messages_in_the_golden_file(
    path: Path, request: pytest.FixtureRequest
) -> None:
    if path.stem != "fence":  # a new leader's no-ops would only clutter the other transcripts
        request.getfixturevalue("unfenced")
    expected = path.read_text(encoding="utf-8")
    actual = replay(expected)
    if os.environ.get("SYNOD_REWRITE") == "1":
        path.write_text(actual, encoding="utf-8")
        return
    assert actual.splitlines() == expected.splitlines(), "SYNOD_REWRITE=1 writes the transcript anew"


def test_golden_transcript_files_are_found() -> None:
    assert len(list(TESTDATA.glob("*.txt"))) >= 9
