"""Planted bugs in restores, and in how a client follows the members. ``hunt.py`` runs them."""

import pytest

from journal.client import members
from journal.client.router import Router
from journal.model import lease_pause
from journal.snapshots import old_leases, restore
from tests.sim.hunt import mutant, only

RESTORES, FOLLOWERS = only("story=restores"), only("story=followers")


@mutant(10, shape=RESTORES)
def raises_each_restore_by_a_constant(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(restore, "next_revision", lambda header, *_arguments: header.revision + 10**9)


@mutant(30, shape=RESTORES)
def a_restore_trusts_the_clock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(restore, "restore_time", lambda _header, _known_s, now: int(now))


@mutant(10, shape=RESTORES)
def each_machine_of_a_restore_chooses_a_first_revision(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(restore, "gets_data", lambda *_arguments: True)


@mutant(30, shape=RESTORES)
def a_restored_cluster_grants_locks_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(old_leases.Pause, "duration_ms", lambda *_arguments: 0)


@mutant(60, shape=RESTORES)
def the_pause_after_a_restore_ignores_the_backups_leases(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(old_leases.Pause, "_may_hold_lock", lambda *_arguments: False)


@mutant(60, shape=RESTORES)
def a_restored_cluster_renews_the_backups_leases(patch: pytest.MonkeyPatch) -> None:
    def lease_write(lease, ttl_ms, granted_revision):
        return original(lease, ttl_ms, 1 if granted_revision == lease_pause.INHERITED else granted_revision)

    original = restore._lease_write
    patch.setattr(restore, "_lease_write", lease_write)


@mutant(5, shape=FOLLOWERS)
def a_client_follows_the_members_only_after_a_call(patch: pytest.MonkeyPatch) -> None:
    async def until_first_poll(router: Router) -> None:
        await router.reached.wait()

    patch.setattr(members, "_until_first_poll", until_first_poll)
