"""Planted bugs that clients can see: in leases, locks, offer outcomes, long folds and the etcd API."""

import pytest

from journal.client.leases import Lease
from journal.fleet import WINDOW_S_MAX, Fleet
from journal.intake import compares, rewrites
from journal.intake.admission import Admission
from journal.node import Node
from journal.node.fold import folding
from journal.node.lease.keeper import LeaseKeeper
from journal.node.lease.renewals import Renewals
from journal.offer_parts import AT, with_parts
from journal.recipes import locks
from journal.rpc.etcd.plan import Plan
from journal.space.recent import RecentKeys
from journal.space.view import _VersionsOverlay
from tests.sim.hunt import mutant
from tests.sim.options import Options
from tests.sim.scenario_options import only_a_fleet


def alone(options: Options) -> Options:
    """Return options that run only the clients of ``options.scenarios``, without faults, because races
    between those clients show only after many commits."""
    return Options(seed=options.seed, scenarios=options.scenarios, clients=0, disk_s=0.02, storm_s=10.0)


@mutant(20, "scenarios=lock")
def takes_a_lock_without_waiting_in_line(patch: pytest.MonkeyPatch) -> None:
    async def wait_until_first(*_arguments):
        pass

    patch.setattr(locks, "wait_until_first", wait_until_first)


@mutant(30, "scenarios=leases", shape=alone)
def expires_a_later_lease_of_the_same_id(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaseKeeper, "_spared", lambda self: self._renewing)


@mutant(10, shape=only_a_fleet)
def backs_off_for_minutes_after_an_outage(patch: pytest.MonkeyPatch) -> None:
    async def renew(self, interval):
        if not self.sure:
            await self._router.connection(self._router.home)  # raises until this client's backoff ends
        await original(self, interval)

    original = Lease._renew
    patch.setattr(Lease, "_renew", renew)
    patch.setattr(Fleet, "longest_wait_s", lambda _self: WINDOW_S_MAX)


@mutant(20, "scenarios=one_shots", "sessions=3")
def denies_an_offer_that_it_has_forgotten(patch: pytest.MonkeyPatch) -> None:
    original = Node.outcome
    patch.setattr(
        Node, "outcome", lambda self, client, sequence, _base: original(self, client, sequence, None)
    )


@mutant(30, "scenarios=quiet,leases")
def mixes_up_the_results_of_batched_renewals(patch: pytest.MonkeyPatch) -> None:
    original = Renewals._answer
    patch.setattr(Renewals, "_answer", lambda self, batch, result: original(self, batch[::-1], result))


@mutant(30, "scenarios=quiet,leases")
def confirms_a_batched_renewal_before_the_leader_does(patch: pytest.MonkeyPatch) -> None:
    def add(self, lease, reply):
        grant = self._space.leases.get(lease)
        original(self, lease, (lambda _result: None) if grant else reply)
        if grant:
            reply(grant.ttl_ms)

    original = Renewals.add
    patch.setattr(Renewals, "add", add)


@mutant(20, "scenarios=long_folds")
def lets_reads_see_a_half_folded_slot(patch: pytest.MonkeyPatch) -> None:
    original = _VersionsOverlay.__init__
    patch.setattr(
        _VersionsOverlay, "__init__", lambda self, versions, _young: original(self, versions, versions.young)
    )


@mutant(40, "scenarios=long_folds,leases", shape=alone)
def renews_a_lease_that_a_long_fold_ends(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(folding, "_revoked_by", lambda _entry: set())


@mutant(20, "scenarios=etcd", shape=alone)
def commits_an_etcd_transaction_without_its_range_compares(patch: pytest.MonkeyPatch) -> None:
    def offer(self):
        self._ranges.clear()
        return original.fget(self)

    original = Plan.offer
    patch.setattr(Plan, "offer", property(offer))


@mutant(20, "scenarios=etcd", shape=alone)
def etcd_count_ignores_later_changes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RecentKeys, "candidates", lambda *_arguments: iter(()))


@mutant(20, "scenarios=etcd", shape=alone)
def leader_treats_all_etcd_compares_as_true(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compares, "_holds", lambda *_arguments: True)


REWRITES = ("weights=0,0,0,0,4,0,0,1,0,0,0", "pause_s=0.02", "clients=4", "workers=3", "recent_bytes=0")


@mutant(40, *REWRITES)
def leader_rewrites_an_offer_while_other_slots_are_in_flight(patch: pytest.MonkeyPatch) -> None:
    original = Admission._rewrite
    patch.setattr(Admission, "_rewrite", lambda self, part, _: original(self, part, self._space.applied + 1))


@mutant(40, *REWRITES)
def leader_treats_all_old_ranges_as_unchanged(patch: pytest.MonkeyPatch) -> None:
    def check_ranges(*_arguments):
        yield 1
        return True

    patch.setattr(rewrites, "_check_ranges", check_ranges)


@mutant(100, *REWRITES)
def long_check_overlooks_the_slots_folded_meanwhile(patch: pytest.MonkeyPatch) -> None:
    def folded(self, slot):
        self._revision = slot.revision

    patch.setattr(rewrites.RangeCheck, "folded", folded)


@mutant(40, *REWRITES)
def long_check_answers_for_an_older_condition(patch: pytest.MonkeyPatch) -> None:
    def answers(self, offer):
        return original(self, with_parts(offer, {AT: self._at}))

    original = rewrites.RangeCheck.answers
    patch.setattr(rewrites.RangeCheck, "answers", answers)
