"""The invariant checkers that are always on. They have a global view of all nodes.

They hook into the production code: ``started`` when a node starts from its disk, ``sent`` for every message
it sends, ``folded`` for every slot it folds, ``answered`` for every response to a submit. None raises an
exception; each records a ``Violation``, which ends the run. The clients' observations are checked at the
end, by ``synod.history``.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import msgpack
import trio

from journal.client.leases import Lease, sure_s
from journal.commits import Commit, commits, interest
from journal.entries import KIND_COMPACTION, KIND_MEMBERSHIP, kind_of, unpack_compaction
from journal.errors import JournalError
from journal.node.inbox import INBOX_MESSAGES_MAX
from journal.offer_parts import CLIENT, OFFERS, SEQUENCE
from journal.offers import Verdict
from journal.paxos.config import FAR_BYTES_MAX, FAR_SLOTS_MAX
from journal.paxos.membership import Membership
from journal.paxos.messages import Accept, Accepted, Envelope, Promise
from journal.recipes import Held
from journal.space import Folded, Space
from journal.space.range_set import between
from journal.space.record import VERSION
from journal.space.spans import DELETION_BYTES
from journal.storage.records import ACCEPTED, PROMISED, number_key
from journal.types import Ballot, NodeId, Revision, Slot
from synod.testing.sim.observer import Observer
from synod.testing.sim.world import membership_of
from tests.sim.long_folds import LongFolds
from tests.sim.memory import MemoryChecker
from tests.sim.scenario_options import scenarios_of
from tests.sim.turns import TurnBudgetChecker, congest, set_small_budgets
lazy from journal.node import Node
lazy from synod.testing.sim.host import Host
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.world import World

MEASURE_S = 0.1
_BALLOT_BYTES = 12
_RECORD_OVERHEAD_BYTES = 128
"""No stored version in a run is longer than its value by more than this."""
EXPIRED_LABEL = "lease "


class Deletions:
    """The deletions that were folded, in the units of ``Span.dead``, the index's estimate of them."""

    def __init__(self) -> None:
        self._count = 0
        self._value_bytes: dict[bytes, int] = {}
        """For every key that was ever changed, the size of its last value."""
        self._keys: set[bytes] = set()
        """The keys that were ever deleted."""
        self._replayed: Counter[int] = Counter()
        """By node: the deletions that its starts may have counted again. Each replays a key at most once."""

    def folded(self, slot_commits: Sequence[Commit], space: Space) -> None:
        """Count the keys that a slot left deleted or created again, and the large values that they lost."""
        weights: dict[bytes, int] = {}
        for change in (change for commit in slot_commits for change in commit.changes):
            if change.key in self._value_bytes or change.value is None:
                lost_bytes = self._value_bytes.get(change.key, 0) + _RECORD_OVERHEAD_BYTES
                weights[change.key] = weights.get(change.key, 0) + lost_bytes // DELETION_BYTES
            self._value_bytes[change.key] = len(change.value or b"")
        for key, weight in weights.items():
            # A commit that deletes a key and creates it again shows only a put; its version tells.
            if space.versions.current(key)[VERSION] <= 1:
                self._count += 1 + weight
                self._keys.add(key)

    def started(self, number: int) -> None:
        self._replayed[number] += len(self._keys)

    def limit_at(self, number: int) -> int:
        """Return the most that the spans of node ``number`` may count. A deletion can cause a reindexing,
        which leaves one more in the count (``spans.unindexed``)."""
        return 2 * (self._count + self._replayed[number])


class Watch(Observer):
    """Checks the invariants that must hold at every moment."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self.values: dict[int, bytes] = {}
        """The entry of each slot, as first folded by any node."""
        self.chains: dict[int, bytes] = {0: bytes(32)}
        self.revisions: dict[int, int] = {0: 0}
        """The revision after each slot."""
        self.commits: list[Commit] = []
        """All commits in revision order, each as first folded by any node."""
        self.times: list[float] = []
        """When each commit was first folded."""
        self.ids: dict[tuple[bytes, int], int] = {}
        """At which revision each offer id was applied."""
        self.applied = 0
        self.live_keys: set[bytes] = set()
        """The keys that exist after the last of ``commits``."""
        self._deletions = Deletions()
        self.memberships: list[tuple[int, Membership]] = [(1, membership_of(world.options))]
        """Pairs of (first slot in effect, membership) from the folded entries, oldest first."""
        self.leases: dict[int, Lease] = {}
        """Leases that clients hold: the production client's own objects."""
        self._holders: dict[str, Held] = {}
        """The clients that are currently in the lock's critical section."""
        self._fencing_token = 0
        self.reported_ballots: dict[int, Ballot] = {}
        """By node: the highest ballot in any Promise or Accepted that it has sent."""
        self.acked_slots: dict[int, dict[int, Ballot]] = {}
        """By node: the slots for which it sent Accepted, and at which ballot."""
        self.proposed: dict[tuple[int, Ballot], bytes] = {}
        self.peaks: dict[str, int] = {}
        self._entry_bytes_max = 64
        """The size of the largest entry that was proposed so far, plus record overhead."""
        self._recovered: dict[int, int] = {}
        self._inherited: set[tuple[int, Ballot]] = set()

    # -- node startup ----------------------------------------------------------------------

    def started(self, life: Life) -> None:
        self._check_start(life)
        self._world.finality.started(life)
        self._world.wrong_clocks.started(life)

    def _check_start(self, life: Life) -> None:
        node, number = life.node, life.host.number
        space = node.space
        known = self.chains.get(space.applied)
        there = known.hex()[:12] if known else "nothing"
        if known != space.chain or self.revisions.get(space.applied) != space.revision:
            self._world.violate(
                "a node restarts with a state that the history has",
                f"node {number} stands at slot {space.applied}, revision {space.revision}, chain"
                f" {space.chain.hex()[:12]}, where the others have {there}",
            )
        self._deletions.started(number)
        self._recovered[number] = len(node.parts.core._acceptor.log)
        if life.host.has_lost_promises:
            return  # it has lost its promises; ``admitted_peer`` checks that no peer admits it
        promised = node.parts.core.ballot
        told = self.reported_ballots.get(number, Ballot.ZERO)
        if promised < told:
            self._world.violate(
                "a promise that was told survives a crash",
                f"node {number} restarts with promise {promised}, after it told of {told}",
            )
        log, lost = node.parts.core._acceptor.log, node.parts.core.lost
        for slot, ballot in self.acked_slots.get(number, {}).items():
            if slot <= node.parts.core.chosen or (slot in lost and life.host.is_disk_damaged):
                continue
            if slot not in log or log[Slot(slot)].ballot < ballot:
                self._world.violate(
                    "an acceptance that was told survives a crash",
                    f"node {number} restarts without slot {slot}, after it told of accepting it at {ballot}",
                )
                break
        super().started(life)
        if not self._world.options.link_mbit:  # those runs have the default settings
            set_small_budgets(life.node)
            if self._world.options.seed % 7 == 0:
                congest(life.node)
        if "long_folds" in scenarios_of(self._world.options):
            LongFolds(self._world, life)
        TurnBudgetChecker(self._world, life)
        if "hoarder" in scenarios_of(self._world.options):
            MemoryChecker(self._world, life)

    def admitted_peer(self, sender: Life, to: Life) -> None:
        """Check that a node whose disk was wiped or rolled back is never admitted as a peer."""
        if sender.host.has_lost_promises and to.host.number != sender.host.number:
            self._world.violate(
                "a node that lost its disk is not taken for itself",
                f"node {to.host.number} lets in node {sender.host.number}, which has forgotten its promises",
            )

    # -- messages -----------------------------------------------------------------------------

    def sent(self, life: Life, envelope: Envelope) -> None:
        message = envelope.message
        if isinstance(message, Accept):
            key = (int(message.slot), message.ballot)
            self._entry_bytes_max = max(self._entry_bytes_max, len(message.value) + 64)
            self._world.wrong_clocks.proposed(message.value)
            if message.inherited:
                self._inherited.add(key)
            known = self.proposed.setdefault(key, message.value)
            if known != message.value:
                self._world.violate(
                    "one ballot has one value for a slot",
                    f"node {life.host.number} proposes a second value for slot {message.slot}"
                    f" at ballot {message.ballot}",
                )
        elif isinstance(message, Promise):
            self._check_promise(life, message.ballot)
        elif isinstance(message, Accepted):
            self._check_promise(life, message.ballot)
            durable = life.disk.memory._durable
            told = self.acked_slots.setdefault(life.host.number, {})
            for slot in message.slots:
                sealed = durable.get(number_key(ACCEPTED, slot))
                if sealed is None and slot > life.node.parts.core.chosen and not life.host.is_disk_damaged:
                    self._world.violate(
                        "nothing is told before it is durable",
                        f"node {life.host.number} says it accepted slot {slot} at {message.ballot},"
                        " and a power loss would take that from it",
                    )
                    return
                if slot > life.node.parts.core.chosen and sealed is not None:
                    told[int(slot)] = max(message.ballot, told.get(int(slot), Ballot.ZERO))
                    if _ballot(sealed) < message.ballot and not life.host.is_disk_damaged:
                        self._world.violate(
                            "nothing is told before it is durable",
                            f"node {life.host.number} says it accepted slot {slot} at {message.ballot},"
                            f" and its disk has ballot {_ballot(sealed)}",
                        )
                        return

    def _check_promise(self, life: Life, ballot: Ballot) -> None:
        number = life.host.number
        if ballot > self.reported_ballots.get(number, Ballot.ZERO):
            self.reported_ballots[number] = ballot
            # An accept implies a promise, so the durable promise must cover the ballots of both.
            sealed = life.disk.memory._durable.get(PROMISED)
            if (sealed is None or _ballot(sealed) < ballot) and not life.host.is_disk_damaged:
                self._world.violate(
                    "nothing is told before it is durable",
                    f"node {number} tells of its promise {ballot}, and a power loss would take it",
                )

    # -- folds --------------------------------------------------------------------------------

    def folded(self, life: Life, slot: Slot, entry: bytes, folded: Folded) -> None:
        world, number = self._world, life.host.number
        known = self.values.get(slot)
        if known is None:
            if slot != self.applied + 1:
                world.violate("slots are folded in order", f"node {number}: {slot} after {self.applied}")
                return
            self._first(life, slot, entry, folded)
            return
        if not life.host.is_disk_damaged and _has_accepted_another(life, slot, entry):
            world.after(0, lambda: self._check_tail(life))
        if known != entry:
            world.violate(
                "a slot has one value",
                f"slot {slot}: node {number} folds {_described(entry)}, others {_described(known)}",
            )
        elif self.chains[slot] != folded.chain:
            world.violate(
                "nodes that folded the same slots are in the same state",
                f"slot {slot}: node {number} has chain {folded.chain.hex()[:12]}, others"
                f" {self.chains[slot].hex()[:12]}",
            )

    def _check_tail(self, life: Life) -> None:
        """Check that a tail returns the chosen entries when it reads just before the node's in-memory buffer,
        and so from the log on disk. Clients rarely hit this case."""
        if life.host.node is not life.node or life.host.is_disk_damaged or not life.node.tails._recent:
            return
        tails = life.node.tails
        after = Revision(max(0, tails._recent[0].first - 2))
        try:
            chunk = tails.read(after, 1 << 20)
            is_right = chunk.commits == self.commits[after : chunk.last]
        except JournalError:
            return
        except LookupError, AssertionError, StopIteration:  # an entry and an outcome that do not match
            is_right = False
        if not is_right:
            self._world.violate("a tail shows what was chosen", f"node {life.host.number}, after {after}")

    def check_lagging_tails(self, host: Host) -> None:
        """Check that a filtered tail gets the same changes through its keys' records and through the index of
        the log as there were. Simulated clients lag too little to use either."""
        node = host.node
        if node is None or host.is_disk_damaged:
            return
        after = node.space.slots.oldest_tail
        retained = self.commits[after : node.space.revision]
        keys = [change.key for commit in retained for change in commit.changes]
        if not keys:
            return
        wanted = interest([keys[0][:-1] or keys[0]], keys[-1:])
        for searches in (True, False):
            watch = node.tails.watch(wanted, lambda: None, after)
            received: list[Commit] = []
            with patch.multiple("journal.node.fold.tails", NEAR_BYTES_MAX=-1, SEARCH_COST_MIN=10**9):
                while watch.first is not None:
                    received += wanted.of(node.tails.take(watch, 4096, searches=searches).commits)
            node.tails.unwatch(watch)
            expected = wanted.of(retained)
            if searches:  # it may omit commits that only created and deleted a key
                delivered = {commit.revision for commit in received}
                expected = [
                    commit
                    for commit in expected
                    if commit.revision in delivered
                    or any(node.space.get(change.key, commit.revision - 1) for change in commit.changes)
                    or any(change.value is not None for change in commit.changes)
                ]
            if received != expected:
                self._world.violate("a tail shows what was chosen", f"node {host.number}, tail of {wanted}")

    def _first(self, life: Life, slot: Slot, entry: bytes, folded: Folded) -> None:
        """Check and record a slot that no node has folded before."""
        world = self._world
        voters = self.membership_at(slot).voter_ids
        holders = sum(1 for number in voters if _holds(world.hosts[int(number)], slot, entry))
        if holders <= len(voters) // 2:
            world.violate(
                "what is folded is durable on a quorum",
                f"node {life.host.number} folds slot {slot}, which is on the disks of {holders} of the voters"
                f" {sorted(voters)}",
            )
        self.applied = slot
        self.grants = {lease: grant.granted_revision for lease, grant in life.node.space.leases.items()}
        self.values[slot] = entry
        self.chains[slot] = folded.chain
        self.revisions[slot] = folded.revision
        self._entry_bytes_max = max(self._entry_bytes_max, len(entry) + 64)
        world.digest("fold", slot, folded.chain)
        world.wrong_clocks.folded(slot, entry, folded.revision)
        kind = kind_of(entry)
        if kind == KIND_MEMBERSHIP:
            self.memberships.append((slot + world.options.window_slots, Membership.unpack(entry[1:])))
        elif kind == KIND_COMPACTION:
            world.recorder.invoke(
                "operator", world.recorder.number(), "compact", revision=unpack_compaction(entry)
            )
        slot_commits = commits(slot, entry, folded.outcome)
        self._deletions.folded(slot_commits, life.node.space)
        for commit in slot_commits:
            if commit.revision != len(self.commits) + 1:
                world.violate("revisions are dense", f"revision {commit.revision} in slot {slot}")
                return
            world.recorder.folded(commit)
            self.commits.append(commit)
            for change in commit.changes:
                (self.live_keys.discard if change.value is None else self.live_keys.add)(change.key)
            self.times.append(world.now)
            if commit.client:
                earlier = self.ids.setdefault((commit.client, commit.sequence), commit.revision)
                if earlier != commit.revision:
                    world.violate(
                        "an offer id is applied at most once",
                        f"{commit.client.hex()[:8]}:{commit.sequence} ({commit.label}) is applied at"
                        f" {earlier} and again at {commit.revision}",
                    )
            elif commit.label.startswith(EXPIRED_LABEL):
                self._expired(life, int(commit.label.split()[1]))

    def membership_at(self, slot: int) -> Membership:
        return next(rules for first, rules in reversed(self.memberships) if first <= slot)

    def _expired(self, life: Life, lease: int) -> None:
        """Check that a lease did not expire within one TTL of a keep-alive that its holder saw confirmed."""
        held = self.leases.get(lease)
        if held is not None and self._is_within_ttl(held):
            self._world.violate(
                "a lease that is kept alive does not expire",
                f"lease {lease} of {held.ttl_s:g} s was confirmed until {held.sure_until:.3f}",
            )

    def _is_within_ttl(self, lease: Lease) -> bool:
        # Clocks are assumed to run at the same rate, up to this drift.
        spread = self._world.options.clock_rates
        asked = lease.sure_until - sure_s(lease._term_s)
        return self._world.now < max(lease.sure_until, asked + lease.ttl_s * (1 - spread) / (1 + spread))

    @contextmanager
    def locked(self, name: str, held: Held) -> Iterator[None]:
        """Check mutual exclusion while ``name`` holds the lock: no other holder may have a valid lease."""
        world = self._world
        world.log(0, f"lock taken by {name}, with lease {held.lease.id}")
        is_sure = self._is_within_ttl(held.lease)
        for other, earlier in self._holders.items():
            if is_sure and earlier.lease.sure and self._is_within_ttl(earlier.lease):
                world.violate("a lock has at most one sure holder", f"{name} and {other} hold it")
        if is_sure and held.revision <= self._fencing_token:
            world.violate("fencing tokens rise", f"{name} has {held.revision}, after {self._fencing_token}")
        self._fencing_token = max(self._fencing_token, held.revision)
        self._holders[name], self.leases[held.lease.id] = held, held.lease
        try:
            yield
        finally:
            del self._holders[name]

    # -- answers --------------------------------------------------------------------------------

    def answered(self, life: Life, data: bytes, result: list[Verdict] | JournalError) -> None:
        """Check a node's response: each offer reported as accepted must be committed at that revision."""
        if isinstance(result, JournalError) or not life.is_alive:
            return
        batch = msgpack.unpackb(data)
        client, offers = batch[CLIENT], batch[OFFERS]
        for offer, verdict in zip(offers, result, strict=True):
            if type(verdict) is not int:
                continue
            commit = self.commits[verdict - 1] if verdict <= len(self.commits) else None
            if commit is None or (commit.client, commit.sequence) != (client, offer[SEQUENCE]):
                there = "nothing" if commit is None else f"{commit.client.hex()[:8]}:{commit.sequence}"
                self._world.violate(
                    "an answer tells what was folded",
                    f"node {life.host.number} answers {client.hex()[:8]}:{offer[SEQUENCE]} with revision"
                    f" {verdict}, where the history has {there}",
                )
                return

    def _check_index(self, node: Node) -> None:
        """Check that a node that has folded everything lists exactly the live keys of its listed spans, and
        that its count of deletions is in proportion to those that were folded."""
        if node.space.revision != len(self.commits) or node.space._is_broken:
            return
        keys, spans = sorted(self.live_keys), node.space.versions.live._spans
        counted = sum(span.dead for span in spans)
        # A span of unknown contents counts one deletion, so that it is reindexed.
        limit = self._deletions.limit_at(node.config.node) + len(spans)
        if counted > limit:
            self._world.violate(
                "the index's count does not outgrow the deletions",
                f"node {node.config.node} counts {counted}, expected at most {limit}",
            )
        for span in spans:
            if span.keys is not None and span.keys != between(keys, span.start, span.end):
                self._world.violate("the index lists the live keys", f"node {node.config.node}: {span}")

    # -- memory ---------------------------------------------------------------------------------

    async def run(self) -> None:
        while True:
            await trio.sleep(MEASURE_S)
            self.measure()

    def measure(self) -> None:
        """Check that every node's queues and buffers are within their configured limits."""
        for host in self._world.hosts.values():
            node = host.node
            if node is None:
                continue
            if node.disowned and not host.has_lost_promises:
                self._world.violate(
                    "no correct node is taken for a wrong one", f"node {host.number}: {node.disowned}"
                )
            if disputes := node.parts.agreement.chains.disputes:
                self._world.violate("no correct node is taken for a wrong one", f"{host.number}: {disputes}")
            self._check_index(node)
            limits, core = node.config.limits, node.parts.core
            ahead = node.config.paxos.accept_ahead_slots_max
            log, reach = core._acceptor.log, core.chosen + ahead
            far = [
                len(record.value)
                for slot, record in log.items()
                if slot > reach and (slot, record.ballot) in self._inherited
            ]
            recent = node.tails._recent
            trimmable = sum(1 for item in recent if item.slot <= node.tails._flushed)
            for name, size, limit in (
                ("inbox", len(node._inbox), INBOX_MESSAGES_MAX),
                ("offers in flight", node.parts.admission.offers, limits.offers_inflight_max),
                ("bytes in flight", node.parts.admission.bytes, limits.inflight_bytes_max),
                ("reads in flight", node.parts.reads.waiting, limits.reads_inflight_max),
                # Values recovered above the applied slot stay in memory until they are learned again.
                (
                    "accepted slots ahead",
                    len(log) - len(far),
                    ahead + limits.window_slots_max + self._recovered.get(host.number, 0),
                ),
                ("inherited slots far ahead", len(far), FAR_SLOTS_MAX),
                ("inherited bytes far ahead", sum(far), FAR_BYTES_MAX),
                (
                    "tail buffer",
                    node.tails._recent_bytes if trimmable else 0,
                    limits.tail_recent_bytes_max,
                ),
                (
                    "bytes waiting for the disk",
                    node.parts.writer.log_bytes,
                    # The limit may be exceeded by the last admitted message, and by the values that a new
                    # leader re-proposes.
                    limits.write_queue_bytes_max
                    + limits.learn_bytes_max
                    + (ahead + limits.window_slots_max) * self._entry_bytes_max,
                ),
                ("slots in flight", core.slots_in_flight, limits.window_slots_max),
            ):
                self.peaks[name] = max(self.peaks.get(name, 0), size)
                if size > limit:
                    self._world.violate(
                        "memory stays within the named limits",
                        f"node {host.number}: {name} is {size}, over {limit}",
                    )
            for name, size in (
                (
                    "writes waiting for the disk",
                    len(node.parts.writer.log_writes) + len(node.parts.writer.space_writes),
                ),
                ("folds waiting for the disk", len(node.space.versions._unflushed)),
                ("slots to fold", len(node.parts.folding)),
            ):
                self.peaks[name] = max(self.peaks.get(name, 0), size)


def _ballot(sealed: bytes) -> Ballot:
    round_ = int.from_bytes(sealed[4:12], "big")
    return Ballot(round_, NodeId(int.from_bytes(sealed[12:16], "big")))


def _has_accepted_another(life: Life, slot: int, entry: bytes) -> bool:
    sealed = life.disk.memory._durable.get(number_key(ACCEPTED, slot))
    return sealed is not None and sealed[4 + _BALLOT_BYTES :] != entry


def _holds(host: Any, slot: int, entry: bytes) -> bool:
    """Return whether a power loss now would leave ``entry`` on the disk of ``host``."""
    memory = host.life.disk.memory if host.life is not None else host.memory
    key = number_key(ACCEPTED, slot)
    # Content from before an injected disk fault counts too: the quorum was valid when it was relied on.
    copies = [memory._durable.get(key), *(earlier.get(key) for earlier in host.earlier_accepted)]
    return any(sealed is not None and sealed[4 + _BALLOT_BYTES :] == entry for sealed in copies)


def _described(entry: bytes) -> str:
    return f"{len(entry)} bytes {entry[:24]!r}"
