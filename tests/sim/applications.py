"""Greedy applications, which ask every node at once for more leases and bytes than their quotas allow.

The checker follows the commits with a naive account of its own. One of the applications holds leases of a
day, and is revoked: the run cannot settle unless the leader ends them.
"""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import Any
from unittest.mock import patch

import trio

from journal.commits import Commit
from journal.connection import NotSent
from journal.errors import JournalError, NotLeader, OfferInvalid, Overloaded, QuotaExceeded, SpaceFull
from journal.node.applications import quotas
from journal.node.applications.quotas import Quotas
from journal.offer_parts import LABEL
from journal.offers import (
    EXPIRED,
    Delete,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    RawBatch,
    Reason,
    Rejected,
    pack_batch,
    pack_offer,
)
from journal.security.grants import grant_of
from journal.security.identity import identity
from journal.security.policy import Caller
from journal.security.quotas import Quota, pack_quota, quota_key
from journal.security.records import Issued, issued_key, pack_revoked, revoked_key
from journal.space.sizes import RECORD_BYTES
from journal.types import Ballot
from synod.history.client import offer_json, verdict_json
from synod.testing.sim.edge import SimConnection
from tests.sim.world import World

NAME = "applications"
WITHIN_QUOTA = "an application stays within its quota"
RESERVE = "applications leave leases to the cluster"
COUNTED = "a node counts what an application uses"
QUOTAS = {"shop": Quota(2_400, 2, None), "cafe": Quota(None, None, None), "gone": Quota(None, 2, None)}
LEASES_MAX = 5
"""What all of them together may take."""
HOT_KEYS, HOT_BYTES_MAX = 2, 60
OVERWRITTEN_BYTES_MAX = HOT_KEYS * (HOT_BYTES_MAX + RECORD_BYTES + len("shop/hot0"))
"""A put is charged by the value that it finds, which an offer in flight may delete or shrink."""
DAY_MS = 86_400_000


@dataclass
class Application:
    """An identity, and what the commits so far have left it with."""

    name: str
    quota: Quota
    caller: Caller
    sizes: dict[bytes, int] = field(default_factory=dict)
    leases: set[int] = field(default_factory=set)
    leased_keys: set[bytes] = field(default_factory=set)

    @property
    def used(self) -> tuple[int, int, int]:
        return sum(self.sizes.values()), len(self.leases), len(self.leased_keys)


async def run_applications(world: World, place: int) -> None:
    run = _Run(world, place)
    with run.watching():
        await run.commit([record for application in run.applications for record in _records(application)])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.revoke_later)
            while True:
                await world.sleep(run.rng.random() * 0.25)
                run.check()
                application = run.rng.choice(run.applications[: 2 if run.is_revoked else 3])
                for _ in range(run.rng.choice((1, 1, 3))):
                    nursery.start_soon(run.send, run.greedy_offers(application), application.caller)


def _records(application: Application) -> list[Put]:
    who, grant = f"app/{application.name}", application.caller.grant
    return [
        Put(quota_key(who), pack_quota(application.quota._asdict())),
        Put(issued_key(who), Issued(application.caller.serial, "", 0, grant=grant).pack()),
    ]


class _Run:
    def __init__(self, world: World, place: int) -> None:
        self._world, self._place = world, place
        self.rng: random.Random = world.rng(NAME)
        self.applications = [
            Application(
                name, quota, Caller(identity("sim", "app", name, grant_of([f"{name}/".encode()])), serial=1)
            )
            for name, quota in QUOTAS.items()
        ]
        self.is_revoked = False
        self._numbers = count(1)
        self._offers: dict[str, Offer] = {}
        self._admitted: dict[str, tuple[Ballot, bool]] = {}
        """By label: the leader that first admitted an offer, and whether any was still counting bytes."""
        self._newest_ballot = Ballot.ZERO
        self._checked = 0

    # -- the clients ------------------------------------------------------------------

    def greedy_offers(self, application: Application) -> list[list[Mutation]]:
        count = min(self.rng.randint(1, 3), self._world.options.entry_offers)
        return [self._mutations(application) for _ in range(count)]

    def _mutations(self, application: Application) -> list[Mutation]:
        rng, prefix, who = self.rng, f"{application.name}/".encode(), application.caller.identity
        assert who is not None
        number, held, stored = next(self._numbers), sorted(application.leases), sorted(application.sizes)
        key, value = (
            b"%b%b%d" % (rng.choice((b"", b"etcd/")), prefix, number),
            bytes(rng.choice((0, 50, 700))),
        )
        match rng.choice(("grant", "grant", "put", "put", "bind", "hot", "delete", "revoke")):
            case "revoke" if held:
                return [LeaseRevoke(rng.choice(held))]
            case "delete" if stored:
                return [Delete(rng.choice(stored))]
            case "bind" if held:
                return [Put(key, value, rng.choice(held))]
            case "hot":
                hot = b"%bhot%d" % (prefix, rng.randrange(HOT_KEYS))
                return [Put(hot, bytes(rng.randint(0, HOT_BYTES_MAX)))]
            case "put":
                return [Put(key, value if application.quota.bytes else b"")]
            case _:
                ttl_ms = DAY_MS if application.name == "gone" else rng.choice((500, 2_000))
                return [LeaseGrant(who.leases.start + number, ttl_ms)]

    async def revoke_later(self) -> None:
        """Revoke the last application at some moment, or else when the scenario is stopped."""
        try:
            await self._world.sleep(self.rng.random() * self._world.options.storm_s)
        finally:
            self.is_revoked, is_over = True, trio.Event()
            self._world.nursery.start_soon(self._revoke, is_over)  # which only the end of the run cancels
            with trio.CancelScope(shield=True):
                await is_over.wait()

    async def _revoke(self, is_over: trio.Event) -> None:
        who = self.applications[-1].caller.identity
        assert who is not None
        try:
            with trio.move_on_after(120):
                await self.commit([Put(revoked_key(who.short), pack_revoked(2, who.leases.start))])
        finally:
            is_over.set()

    async def commit(self, mutations: list[Any]) -> None:
        """Have an operator's offer accepted."""
        while not await self.send([mutations], None):
            await self._world.sleep(0.2)

    async def send(self, mutations: list[list[Mutation]], caller: Caller | None) -> bool:
        """Send one batch once, to any node; return whether its first offer was accepted."""
        world, recorder = self._world, self._world.recorder
        numbers = [recorder.number() for _ in mutations]
        offers = [
            Offer(tuple(own), label=f"{NAME}/{number}")
            for own, number in zip(mutations, numbers, strict=True)
        ]
        for number, offer in zip(numbers, offers, strict=True):
            self._offers[offer.label] = offer
            recorder.invoke(NAME, number, "offer", **offer_json(offer))
        connection = SimConnection(
            world, self._place, self.rng.choice(list(world.hosts.values())), forwards=True
        )
        connection.caller = caller
        packed = list(map(pack_offer, numbers, offers, strict=True))
        answers: list[dict[str, Any]] = [{"unknown": "no answer came"}] * len(offers)
        with trio.move_on_after(3):
            try:
                verdicts = await connection.submit(
                    pack_batch(f"{caller or 'operator'}:".encode(), 0, len(world.watch.commits), packed)
                )
                answers = list(map(self._answer, offers, verdicts, strict=True))
            except (NotLeader, NotSent, OfferInvalid, Overloaded, QuotaExceeded, SpaceFull) as error:
                answers = [{"refused": str(error)}] * len(offers)
            except JournalError as error:
                answers = [{"unknown": str(error)}] * len(offers)
        for number, answer in zip(numbers, answers, strict=True):
            recorder.complete(NAME, number, **answer)
        return "accepted" in answers[0]

    def _answer(self, offer: Offer, verdict: Any) -> dict[str, Any]:
        if not isinstance(verdict, Rejected) or verdict.reason is not Reason.LIMIT:
            return {"unknown": "expired"} if verdict == EXPIRED else verdict_json(verdict)
        if isinstance(offer.mutations[0], Delete | LeaseRevoke):
            self._world.violate("an application can always delete and revoke", f"{offer}: {verdict}")
        return {"refused": str(verdict)}

    # -- the checker ------------------------------------------------------------------

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Scale the nodes' constants down, and record where each offer is admitted."""
        admit: Callable[..., None] = Quotas.admit

        def recorded(own: Quotas, batch: RawBatch, reply: Any, caller: Caller, submit: Any) -> None:
            admit(own, batch, reply, caller, partial(self._note_admission, own, submit))

        step_keys = (1, quotas.COUNT_STEP_KEYS)[self._world.options.seed % 2]
        with (
            patch.multiple(quotas, LEASES_MAX=LEASES_MAX, COUNT_STEP_KEYS=step_keys),
            patch.object(Quotas, "admit", recorded),
        ):
            yield

    def _note_admission(self, own: Quotas, submit: Any, batch: RawBatch, reply: Any, caller: Caller) -> None:
        nodes = [host.node for host in self._world.hosts.values() if host.node is not None]
        ballot = next((node.ballot for node in nodes if node.quotas is own), Ballot.ZERO)
        is_counting = caller.identity is not None and own.usage_of(caller.identity).is_counting
        for offer in batch.offers:
            first, was_counting = self._admitted.get(offer[LABEL], (ballot, False))
            self._admitted[offer[LABEL]] = min(first, ballot), was_counting or is_counting
        submit(batch, reply, caller)

    def check(self) -> None:
        commits = self._world.watch.commits
        for commit in commits[self._checked :]:
            before = [application.used for application in self.applications]
            for application in self.applications:
                self._follow(application, commit)
            if commit.label in self._admitted:
                self._check_limits(commit, before)
        self._checked = len(commits)
        for host in self._world.hosts.values():
            node = host.node
            if node is not None and node.space.revision == len(commits) and not host.is_disk_damaged:
                self._check_counts(host.number, node)

    def _follow(self, application: Application, commit: Commit) -> None:
        who = application.caller.identity
        assert who is not None
        assert who.grant is not None
        for change in commit.changes:
            if who.grant.has(change.key):
                application.sizes.pop(change.key, None)
                application.leased_keys.discard(change.key)
                if change.value is not None:
                    application.sizes[change.key] = RECORD_BYTES + len(change.key) + len(change.value)
                    application.leased_keys.update([change.key] if change.lease else [])
        mutation = self._offers[commit.label].mutations[0] if commit.label in self._offers else None
        if isinstance(mutation, LeaseGrant) and who.owns_lease(mutation.lease):
            application.leases.add(mutation.lease)
        elif isinstance(mutation, LeaseRevoke):
            application.leases.discard(mutation.lease)
        elif not commit.client and commit.label.startswith("lease "):
            application.leases.discard(int(commit.label.split()[1]))

    def _check_limits(self, commit: Commit, before: list[tuple[int, int, int]]) -> None:
        ballot, was_counting = self._admitted[commit.label]
        if ballot < self._newest_ballot:
            return  # a later leader did not know of it, and a third one has found it
        self._newest_ballot = ballot
        for application, earlier in zip(self.applications, before, strict=True):
            quota = application.quota
            bytes_max = inf if quota.bytes is None or was_counting else quota.bytes + OVERWRITTEN_BYTES_MAX
            limits = bytes_max, quota.leases or inf, quota.leased_keys or inf
            if any(
                now > max(was, limit)
                for now, was, limit in zip(application.used, earlier, limits, strict=True)
            ):
                text = f"app/{application.name} has {application.used} at revision {commit.revision}: {quota}"
                self._world.violate(WITHIN_QUOTA, text)
        leases = sum(len(application.leases) for application in self.applications)
        if leases > max(LEASES_MAX, sum(used[1] for used in before)):
            self._world.violate(RESERVE, f"they have {leases} at revision {commit.revision}")

    def _check_counts(self, number: int, node: Any) -> None:
        if node.parts.folding.is_mid_slot or node.parts.catch_up.is_installing:
            return
        reserved = node.quotas._reserved
        if node.parts.admission.idle and (reserved.bytes or reserved.leases or reserved.leased_keys):
            self._world.violate(COUNTED, f"node {number} keeps charges although no offer is in flight")
        for application in self.applications:
            try:
                usage = node.quotas.usage_of(application.caller.identity)
            except JournalError:
                continue
            stored = application.used[0] if usage.is_counting else usage.bytes
            if (stored, usage.leases, usage.leased_keys) != application.used:
                self._world.violate(COUNTED, f"node {number}: {usage}, and not {application.used}")
