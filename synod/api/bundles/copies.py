"""Replicates a bundle between agents. Safe if several processes do so at once, or are killed."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

import trio

from agent.client.bulk import Remote
from agent.store.client import Away, asking
from agent.store.manifest import StoreError
from agent.store.request import PATH, RESULTS_PATH, Name, Operation
from cluster.records.bundles import Bundle
from cluster.state import ClusterState, InstanceView
from cluster.storage.bundles import COPIES, TRIED_MAX, candidates, staying
from cluster.update import Table
from journal.client import Journal
from journal.security.access import Access

COPY_S_MAX = 3_600.0
BUNDLES = Table(Bundle, str.encode, b"")
"""By key."""


async def add_copies(
    journal: Journal,
    access: Access | None,
    state: ClusterState,
    cluster: str,
    key: bytes,
    bundle: Bundle,
    *,
    first: Sequence[str] = (),
    excused: Collection[str] = (),
) -> tuple[list[str], str]:
    """Return the copies that count afterwards, and why those are too few, if there are other machines.

    ``first``: the instances to try before others. Raises ``JournalError``.
    """

    async def change(decide: Callable[[Bundle], Bundle]) -> None:
        def unless_replaced(old: Bundle | None) -> Bundle | None:
            return decide(old) if old and old.digest == bundle.digest else old

        await BUNDLES.update(journal, key.decode(), unless_replaced, label="copies of files")

    copies, failures = staying(state, cluster, bundle, excused), list[str]()
    able = [it for it in candidates(state, cluster, bundle) if it not in copies]
    for instance in sorted(able, key=lambda it: it not in first):
        view = state.instance(cluster, instance)
        if len(copies) >= COPIES or len(failures) == TRIED_MAX or view is None:
            break
        if instance not in bundle.homes:
            await change(lambda old: replace(old, homes=_with(old.homes, instance)))  # noqa: B023
        try:
            await _copy(access, view, key, bundle)
        except StoreError as error:
            failures.append(str(error))
            continue
        copies.append(instance)
        if len(copies) < COPIES:
            await change(lambda old: replace(old, copies=_with(old.copies, instance)))  # noqa: B023
        else:  # those that were lost no longer count, even if they come back
            await change(lambda old: replace(old, homes=(*copies,), copies=(*copies,)))
    return copies, failures[0] if failures and len(copies) < COPIES else ""


async def confirmed(
    journal: Journal, access: Access | None, state: ClusterState, cluster: str, key: bytes, bundle: Bundle
) -> Bundle:
    """Have each holder fetch what it has lost. Return the record without the copies of those that cannot."""
    failed = set()
    for view in filter(None, (state.instance(cluster, it) for it in staying(state, cluster, bundle))):
        try:
            await _copy(access, view, key, bundle)
        except StoreError as error:
            if not isinstance(error, Away):
                failed.add(view.id)
    if not failed:
        return bundle
    left = replace(bundle, copies=tuple(it for it in bundle.copies if it not in failed))
    await BUNDLES.update(
        journal, key.decode(), lambda old: left if old == bundle else old, label="copies of files"
    )
    return left


async def is_lost(
    access: Access | None, state: ClusterState, cluster: str, key: bytes, bundle: Bundle
) -> bool:
    """Say whether an agent that should have a bundle neither has it nor can get it."""
    for view in filter(None, (state.instance(cluster, it) for it in staying(state, cluster, bundle)[:1])):
        try:
            await _copy(access, view, key, bundle)
        except StoreError as error:
            return not isinstance(error, Away)
    return False


async def _copy(access: Access | None, view: InstanceView, key: bytes, bundle: Bundle) -> None:
    request = Name(key, bundle.team, bundle.digest).request(Operation.COPY, view.id)
    with trio.move_on_after(COPY_S_MAX):
        path = RESULTS_PATH if bundle.saved_on else PATH
        async with asking(Remote.at(access, view.id, view.record.logs, path), request):
            return
    raise Away(f"instance {view.id} took too long")


def _with(names: Sequence[str], name: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*names, name)))
