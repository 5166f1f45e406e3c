"""Rotates the key that encrypts secrets.

1. Every member stores a new key, and does not use it. The leader encrypts it to the recovery key, if any.
2. Every member switches to it.
3. Each sealed value is encrypted again, by an offer that is conditional on its record.
4. All of that is read back.

No step removes a key, and no node seals with a key that another lacks. So whatever is interrupted, every
value still opens on every node, and the remedy is to rotate again. Nothing is kept between two runs.
"""

from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import trio

from journal.client import Journal, OfferRejected
from journal.errors import InvalidRequest, JournalError, Unavailable, VaultClosed
from journal.offers import Offer, Put
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb import vault_pb2 as pb
from journal.security.access import Access
from journal.security.vault import key_id_of, new_key
from journal.status import NodeMember
from synod.admin.identities import revoked_names
from synod.admin.members import statuses_of
from synod.admin.recovery import stored_contents, wait_until_stored
from synod.admin.sealed import Sealed, sealed_in

CALL_S = 10.0
VALUES_INFLIGHT_MAX = 16
PASSES_MAX = 5
"""A further pass finds what was sealed just before the switch, and committed after the previous pass."""

Tell = Callable[[str], None]


class NodeKeys(NamedTuple):
    """What a member reports of its sealing keys."""

    node: int
    ids: tuple[str, ...] = ()
    """The last one seals."""
    error: str = ""


class Rotation(NamedTuple):
    """The result of a rotation, as it was read back."""

    key: str
    nodes: tuple[int, ...]
    values: int
    """Those that are sealed with the new key, and open."""
    unreadable: tuple[bytes, ...]
    """The records whose values no node can open. They are left as they were."""
    revision: int
    """From this revision on, no readable value is sealed with an older key."""


async def node_keys(journal: Journal, access: Access, request: pb.KeysRequest) -> list[NodeKeys]:
    """Send a request to every member but those that were revoked.

    Those count as failures: a member can sign itself a new certificate, and fetch the new key with it.
    """
    revoked, members = await revoked_names(journal), await journal.members()
    found = {
        it.node: NodeKeys(it.node, error=f"it was revoked: run `synod member remove {it.node}` first")
        for it in members
        if f"node/{it.node}" in revoked
    }
    for member, status in await statuses_of(journal, [it for it in members if it.node not in found], CALL_S):
        if isinstance(status, str):
            found[member.node] = NodeKeys(member.node, error=status)
        else:
            found[member.node] = await trio.to_thread.run_sync(_keys_of, member, access, request)
    return [found[node] for node in sorted(found)]


def _keys_of(member: NodeMember, access: Access, request: pb.KeysRequest) -> NodeKeys:
    try:
        reply: pb.KeysReply = ask(member.endpoint, methods.KEYS, request, (), CALL_S, access)
    except JournalError as error:
        return NodeKeys(member.node, error=str(error))
    return NodeKeys(member.node, tuple(reply.ids))


async def values_by_key(journal: Journal) -> Counter[str]:
    """Count the sealed values by the id of their key."""
    counts = Counter[str]()
    async with aclosing(_pages(journal)) as pages:
        async for page in pages:
            counts.update(sealed.key_id for sealed in page)
    return counts


async def rotate(journal: Journal, access: Access, tell: Tell) -> Rotation:
    """Raises ``Unavailable`` with what was done so far, or what the journal raises."""
    key, secret = new_key()
    steps = (
        (pb.KeysRequest(), "the encryption key was not rotated"),
        (pb.KeysRequest(add=key, secret=secret), "the new key did not reach every node, and none uses it"),
        (pb.KeysRequest(use=key), "not every node has switched to the new key"),
    )
    for request, outcome in steps:
        if request.use and await stored_contents(journal):  # no backup may have a value without its key
            await wait_until_stored(journal, lambda contents: key in contents.sealing)
        _require(await node_keys(journal, access, request), outcome)
    for _ in range(PASSES_MAX):
        tell(f"encrypting with key {key}")
        await _for_each(journal, partial(_reseal, journal, key))
        tell("verifying")
        rotation = await _verify(journal, access, key)
        if rotation is not None:
            return rotation
    raise Unavailable(f"values encrypted with a key older than {key} are still being written")


def _require(nodes: Sequence[NodeKeys], outcome: str) -> None:
    if failed := [f"node {each.node}: {each.error}" for each in nodes if each.error]:
        raise Unavailable(f"{outcome}: {'; '.join(failed)}")


async def _verify(journal: Journal, access: Access, key: str) -> Rotation | None:
    """Open every sealed value, and ask every member. None: a readable value has an older key."""
    counts, unreadable = Counter[str](), list[bytes]()

    async def check(sealed: Sealed) -> None:
        if await _open(journal, sealed) is None:
            unreadable.append(sealed.key)
        else:
            counts[sealed.key_id] += 1

    await _for_each(journal, check)
    if counts.keys() - {key}:
        return None
    nodes = await node_keys(journal, access, pb.KeysRequest())  # one may have joined meanwhile
    _require(
        [
            each if each.error or each.ids[-1] == key else each._replace(error=f"it uses key {each.ids[-1]}")
            for each in nodes
        ],
        f"all values are encrypted with key {key}, but not every node confirms it",
    )
    members = tuple(each.node for each in nodes)
    return Rotation(key, members, counts[key], tuple(sorted(unreadable)), await journal.revision())


async def _reseal(journal: Journal, key: str, sealed: Sealed) -> None:
    if sealed.key_id == key or (data := await _open(journal, sealed)) is None:
        return
    fresh = await journal.seal(sealed.key, data)
    if key_id_of(fresh) != key:
        raise Unavailable(
            f"a node encrypts with key {key_id_of(fresh)}, not {key}: is another rotation running?"
        )
    if await journal.open_sealed(sealed.key, fresh) != data:
        raise Unavailable(f"key {key} cannot decrypt what it has encrypted")
    put = Put(sealed.key, sealed.holding(fresh), sealed.record.lease)
    try:
        await journal.offer(
            Offer((put,), expect=((sealed.key, sealed.record.mod),), label="rotate sealing key")
        )
    except OfferRejected:  # it was changed or deleted meanwhile: verification looks at what is there now
        return


async def _open(journal: Journal, sealed: Sealed) -> bytes | None:
    try:
        return await journal.open_sealed(sealed.key, sealed.value)
    except InvalidRequest, VaultClosed:
        return None


async def _for_each(journal: Journal, act: Callable[[Sealed], Awaitable[None]]) -> None:
    """Act on every sealed value, several at a time. Raises the first error."""
    errors: list[JournalError] = []

    async def work(values: list[Sealed]) -> None:
        try:
            while values and not errors:
                await act(values.pop())
        except JournalError as error:
            errors.append(error)

    async with aclosing(_pages(journal)) as pages:
        async for page in pages:
            async with trio.open_nursery() as nursery:
                for _ in range(min(VALUES_INFLIGHT_MAX, len(page))):
                    nursery.start_soon(work, page)
            if errors:
                raise errors[0]


async def _pages(journal: Journal) -> AsyncGenerator[list[Sealed]]:
    """Yield the sealed values, page by page. Each page is read at the newest revision, so that compaction
    cannot end a long scan."""
    start: bytes | None = b""
    while start is not None:
        page = await journal.scan_page(start, b"")
        yield list(sealed_in(page.items))
        start = page.next_key
