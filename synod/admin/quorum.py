"""Diagnosis for ``synod quorum``: connectivity between nodes, and why there is or is no leader. PURE.

What the nodes say of themselves and of each other goes in (``Asked``), a matrix and words come
out. A link has two directions, and each is judged by who would know: that 1 reaches 2 is known
to 2, which hears it; only where 2 does not answer, 1 is asked whether its pings come back.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from itertools import chain, combinations
from typing import Any

from cluster.status.problems import ProblemType
from journal.repair.old_copies import OLD_COPY
from journal.status import NodeMember, NodeStatus, PeerStatus
from journal.types import NodeId
from journal.util.lazy import dataclass
from synod.admin.words import enumerated, named_nodes

SILENT_S = 3.0
"""Peers ping each other every second: who was not heard for three has a link that is down."""


@dataclass(frozen=True, slots=True)
class Asked:
    """A node that was asked how it is."""

    endpoint: str
    said: NodeStatus | None
    node: NodeId | None = None
    """Its number, if that is known without its answer."""
    state: str = "silent"
    """Where it gave no answer: ``down``, ``paused`` or ``silent``, as far as one can tell."""
    why: str = ""


@dataclass(frozen=True, slots=True)
class Reach:
    """Whether what one node says arrives at another. ``ok`` None: nobody can tell."""

    ok: bool | None
    heard_ago_s: float | None = None
    """By the one that it should arrive at."""
    round_trip_s: float | None = None
    why: str = ""


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """What is to be said of a cluster."""

    cluster: str | None
    leader: NodeId | None
    """Who leads, with a majority behind it."""
    members: tuple[NodeMember, ...]
    needed: int
    """How many voters a leader must reach, itself included."""
    up: tuple[NodeId, ...]
    """The voters that are alive, as far as anybody can tell."""
    matrix: Mapping[tuple[NodeId, NodeId], Reach]
    sentence: str
    details: tuple[str, ...] = field(default=())
    """What else a person should know, a sentence each."""

    def views(self, asked: Sequence[Asked]) -> Iterator[dict[str, Any]]:
        """Yield each member with what it reported, or why it did not."""
        said = {one.said.node: one.said for one in asked if one.said}
        silent = {one.node: one for one in asked if one.said is None}
        for member in self.members:
            if status := said.get(member.node):
                facts = {
                    name: getattr(status, name) for name in ("role", "ballot", "leader", "lag", "health")
                }
            else:
                one = silent.get(member.node) or Asked(member.endpoint, None)
                facts = {"role": one.state, "health": one.why or "no response"}
            yield member._asdict() | facts

    def as_json(self, asked: Sequence[Asked]) -> dict[str, Any]:
        """Return all of it for ``synod quorum --json``."""
        return {
            "cluster": self.cluster,
            "leader": self.leader,
            "voters": sum(member.voter for member in self.members),
            "needed": self.needed,
            "up": list(self.up),
            "nodes": list(self.views(asked)),
            "links": [
                {
                    "from": a,
                    "to": b,
                    "reaches": reach.ok,
                    "heard_ago_s": reach.heard_ago_s,
                    "round_trip_s": reach.round_trip_s,
                    "why": reach.why,
                }
                for (a, b), reach in sorted(self.matrix.items())
            ],
            "diagnosis": self.sentence,
            "details": list(self.details),
        }


def diagnose(asked: Sequence[Asked]) -> Diagnosis:
    """Say who can reach whom, and why there is or is no leader."""
    return _Case(asked).diagnosis()


class _Case:
    """One look at a cluster."""

    def __init__(self, asked: Sequence[Asked]) -> None:
        self.said = {one.said.node: one.said for one in asked if one.said is not None}
        self.silent = {one.node: one for one in asked if one.said is None and one.node is not None}
        self.strangers = [one for one in asked if one.said is None and one.node is None]
        self.clusters = sorted({status.cluster for status in self.said.values()})
        # The one that has learned most knows the members best.
        best = max(self.said.values(), key=lambda status: (status.chosen, -status.node), default=None)
        if best is not None:
            self.members = tuple(sorted(best.members))
        else:
            self.members = tuple(
                NodeMember(node, one.endpoint, True) for node, one in sorted(self.silent.items())
            )
        self.nodes = [member.node for member in self.members]
        self.voters = [member.node for member in self.members if member.voter]
        self.needed = len(self.voters) // 2 + 1
        self.matrix = {(a, b): self._reach(a, b) for a in self.nodes for b in self.nodes if a != b}
        self.alive = [node for node in self.nodes if node in self.said or self._is_heard(node)]
        self.put_back = [
            n for n in self.voters if n in self.said and f"node {n} {OLD_COPY}" in self.said[n].health
        ]
        """The voters whose data is an old copy: they keep still."""
        self.disowned = {
            node
            for node, status in self.said.items()
            if node in self.put_back or any(alarm.name in ("disowned", "diverged") for alarm in status.alarms)
        }
        """The nodes that no longer participate. They refuse their peers, whatever the network does."""
        self.differing = [
            node
            for node, status in sorted(self.said.items())
            if any(alarm.name in ("diverged", "disputed") for alarm in status.alarms)
        ]
        """The nodes whose history differs from another's, and is not a majority's."""

    # -- links ---------------------------------------------------------------------------

    def _peer(self, of: NodeId, peer: NodeId) -> PeerStatus | None:
        status = self.said.get(of)
        return next((p for p in status.peers if p.node == peer), None) if status else None

    def _reach(self, a: NodeId, b: NodeId) -> Reach:
        """Judge by who hears, else by who speaks."""
        there, here = self._peer(a, b), self._peer(b, a)
        round_trip = there.round_trip_s if there else None
        why = there.why if there else ""
        if here is None and there is None:
            return Reach(None)
        if self._is_dead(a) or self._is_dead(b):
            return Reach(False, here.heard_ago_s if here else None, None, why)
        if here is not None:
            # Who answers nobody here is taken for alive only where its stream stands still.
            heard = here.heard_ago_s is not None and here.heard_ago_s <= SILENT_S
            return Reach(heard and (a in self.said or here.connected), here.heard_ago_s, round_trip, why)
        assert there is not None
        return Reach(there.connected and round_trip is not None, None, round_trip, why)

    def _is_dead(self, node: NodeId) -> bool:
        """Whether its process is known not to run."""
        return node in self.silent and self.silent[node].state in ("down", "paused")

    def _is_heard(self, node: NodeId) -> bool:
        return any(self.matrix[node, other].ok for other in self.nodes if other != node)

    def _linked(self, a: NodeId, b: NodeId) -> bool:
        return bool(self.matrix[a, b].ok and self.matrix[b, a].ok)

    def _reached(self, node: NodeId) -> list[NodeId]:
        """The voters that ``node`` has links to, itself included."""
        return [other for other in self.voters if other == node or self._linked(node, other)]

    def _groups(self) -> list[list[NodeId]]:
        """The nodes that are alive, in groups that are linked with one another, if only through others."""
        groups: list[list[NodeId]] = []
        for node in self.alive:
            linked = [group for group in groups if any(self._linked(node, other) for other in group)]
            groups = [group for group in groups if group not in linked]
            groups.append(sorted(chain([node], *linked)))
        return sorted(groups, key=lambda group: (-len(group), group))

    # -- words -----------------------------------------------------------------------------

    def diagnosis(self) -> Diagnosis:
        leader, verdict = self._leader()
        facts = [fact for group in self._groups() if (fact := self._of_group(group))]
        facts += self._of_silent()
        if not self.said:
            sentence = "no node responds" + (f": {enumerated(facts)}" if facts else "")
        else:
            sentence = f"{enumerated(facts)}: {verdict}"
        return Diagnosis(
            cluster=self.clusters[0] if len(self.clusters) == 1 else None,
            leader=leader,
            members=self.members,
            needed=self.needed,
            up=tuple(node for node in self.voters if node in self.alive),
            matrix=self.matrix,
            sentence=sentence,
            details=tuple(self._details(leader)),
        )

    def _of_group(self, group: list[NodeId]) -> str:
        if len(group) == 1:
            if len(self.nodes) == 1:
                return f"node {group[0]} is alone"
            if self.alive == group and self.nodes != group:
                return ""  # all the others are down, which is said
            return f"node {group[0]} reaches no other node"
        apart = [f"{a} and {b}" for a, b in combinations(group, 2) if not self._linked(a, b)]
        but = f" (but not {enumerated(apart)})" if apart else ""
        return f"{named_nodes(group)} reach each other{but}"

    def _of_silent(self) -> list[str]:
        by_state: dict[str, list[NodeId]] = {}
        for node in self.nodes:
            if node not in self.alive:
                state = self.silent[node].state if self._is_dead(node) else "unreachable"
                by_state.setdefault(state, []).append(node)
        return [
            f"{named_nodes(nodes)} {_are(len(nodes))} {state}" for state, nodes in sorted(by_state.items())
        ]

    def _leader(self) -> tuple[NodeId | None, str]:
        """Return who leads, and the words for it or for why nobody does."""
        claims = [status.node for status in self.said.values() if status.role == "leader"]
        claims.sort(key=lambda node: _ballot(self.said[node]), reverse=True)
        for node in claims:
            if len(self._reached(node)) >= self.needed:
                return node, f"node {node} is the leader"
        told = [status.leader for status in self.said.values() if status.leader is not None]
        for node in sorted(set(told) - set(claims)):
            if node in self.alive and node not in self.said and told.count(node) + 1 >= self.needed:
                by = [status.node for status in self.said.values() if status.leader == node]
                return node, f"node {node} is the leader, according to {named_nodes(by)}"
        return None, self._why_none(claims)

    def _why_none(self, claims: Sequence[NodeId]) -> str:
        up = [node for node in self.voters if node in self.alive]
        total, needed = len(self.voters), self.needed
        if self.differing:
            return f"the nodes' histories differ, and no {needed} of the {total} voters agree on one"
        left = len(up) - len(self.put_back)
        if self.put_back and left < needed:
            rest = f"{left} of {total} voters {_are(left)} left, {needed} are needed"
            return f"{named_nodes(self.put_back)} cannot vote with an old copy of the data, so {rest}"
        if len(up) < needed:
            return f"{len(up)} of {total} voters {_are(len(up))} up, {needed} are needed"
        if all(len(self._reached(node)) < needed for node in up):
            return f"no node reaches {needed} of the {total} voters, which a leader needs"
        if claims:
            return f"node {claims[0]} has lost its majority, and the others are about to elect a new leader"
        if any(self.said[node].role == "candidate" for node in up if node in self.said):
            return "an election is under way"
        return "there is no leader yet; an election takes one to two election timeouts"

    def _after_copies(self) -> str:
        """Say what to do where so many nodes were put back from copies that nobody leads."""
        whole = [node for node in self.voters if node not in self.put_back]
        if len(whole) >= self.needed:
            return (
                f"restart {named_nodes(whole)}: they are a majority, and once they have a leader the others"
                " can rejoin"
            )
        return (
            "a majority was restored from copies, so later acknowledged writes may be missing, and "
            "the cluster does not continue by itself. To continue from the newest copy, stop all "
            "nodes and create a new cluster from their directories: `synod snapshot restore "
            "--from-folder DIR --from-folder DIR ... --dir NEW`, which reports what may be missing"
        )

    def _details(self, leader: NodeId | None) -> Iterable[str]:
        if leader is None and self.differing:
            yield ProblemType.NODE_DISPUTED.advice
        elif leader is None and self.put_back:
            yield self._after_copies()
        if len(self.clusters) > 1:
            yield f"these nodes belong to different clusters: {', '.join(self.clusters)}"
        for one in self.strangers:
            yield f"{one.endpoint} does not respond ({one.why or one.state})"
        for node in self.nodes:
            if node in self.alive and node not in self.said:
                by = [other for other in self.nodes if other != node and self.matrix[node, other].ok]
                yield f"node {node} does not respond to this command, but it reaches {named_nodes(by)}"
        for a, b in combinations(self.nodes, 2):
            there, back = self.matrix[a, b], self.matrix[b, a]
            if {there.ok, back.ok} == {True, False} and self.disowned.isdisjoint((a, b)):
                of, to = (a, b) if there.ok else (b, a)
                yield f"the link is down one way: node {of} reaches node {to}, but not the reverse"
            if a in self.put_back or b in self.put_back:
                continue  # it takes no streams, as is said below
            for of, to, reach in ((a, b, there), (b, a, back)):
                if of in self.said and to in self.alive and reach.why:
                    yield f"node {of} has no connection to node {to}: {reach.why}"
        for node, status in sorted(self.said.items()):
            if node not in self.nodes:
                yield f"node {node} at {status.endpoint} is not a member"
            if status.role == "leader" and node != leader and leader is not None:
                yield f"node {node} is a stale leader: it has not yet seen the higher ballot"
            if leader is not None and status.leader not in (None, leader):
                yield f"node {node} still follows node {status.leader}"
            if status.health != "ok":
                yield f"node {node}: {status.health}"


def _ballot(status: NodeStatus) -> tuple[int, int]:
    ballot_round, _, node = status.ballot.partition(".")
    return int(ballot_round), int(node or 0)


def _are(count: int) -> str:
    return "is" if count == 1 else "are"
