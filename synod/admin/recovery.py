"""Sets a running cluster's recovery key, and waits until its backups carry the nodes' keys."""

from collections.abc import Callable

import trio

from journal.client import Journal, OfferRejected
from journal.errors import InvalidRequest, JournalError, PermissionDenied, Unavailable
from journal.offers import Delete, Offer, Put
from journal.security.recovery import ABANDONED, ENVELOPES, PUBLIC_KEY, Contents, RecoveryKey, newest_contents

WAIT_S = 20.0
POLL_S = 0.1
NOT_STORED = (
    "the leader has not encrypted the cluster's keys to the recovery key. It needs an identity, and a release"
    " after 1.1.0"
)
NOT_REVERTED = (
    "the new recovery key was not shown, but may be in force, so that nobody can decrypt the keys in new"
    " backups. Run `synod recovery-key --replace` when the cluster responds"
)


def notice(key: RecoveryKey) -> str:
    """Return the text with which a new recovery key is shown."""
    return (
        f"Recovery key:\n\n  {key.reveal()}\n\n"
        "It is shown only now. Keep it outside the cluster, and apart from the backups: with it, a backup\n"
        "restores everything, secrets included. Whoever has both can take over the cluster.\n"
    )


async def stored_contents(journal: Journal) -> Contents | None:
    """Return which keys a snapshot would carry now; None if there is no recovery key."""
    record = await journal.get(ENVELOPES)
    return newest_contents(record.value) if record else None


async def wait_until_stored(journal: Journal, is_complete: Callable[[Contents], bool]) -> None:
    """Wait until the stored keys are as expected. Raises ``Unavailable``."""
    with trio.move_on_after(WAIT_S):
        while not ((contents := await stored_contents(journal)) and is_complete(contents)):  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return
    raise Unavailable(NOT_STORED)


async def set_key(journal: Journal, key: RecoveryKey, *, replace: bool) -> None:
    """Make ``key`` the cluster's recovery key. Raises ``InvalidRequest`` or ``Unavailable``."""
    old, abandoned = await journal.get(PUBLIC_KEY), await journal.get(ABANDONED)
    if not replace and await stored_contents(journal):
        raise InvalidRequest("recovery key", "this cluster has one. If it is lost or stolen, give --replace")
    put = Put(PUBLIC_KEY, key.public_key.encode())
    unchanged = (PUBLIC_KEY, old.mod if old else 0), (ABANDONED, abandoned.mod if abandoned else 0)
    try:
        await journal.offer(Offer((put,), expect=unchanged, label="synod recovery-key"))
        await wait_until_stored(journal, lambda contents: contents.public_key == key.public_key)
    except OfferRejected, PermissionDenied:
        raise
    except BaseException:  # nobody will see the key, so no later backup may depend on it
        try:
            with trio.fail_after(WAIT_S, shield=True):
                await _revert(journal, put.value, old.value if old else None)
        except (JournalError, trio.TooSlowError) as error:
            raise Unavailable(NOT_REVERTED) from error
        raise


async def _revert(journal: Journal, new: bytes, old: bytes | None) -> None:
    await journal.put(ABANDONED, b"", label="synod recovery-key")  # the offer may still be on its way
    record = await journal.get(PUBLIC_KEY)
    if record is not None and record.value == new:
        undo = (Put(PUBLIC_KEY, old),) if old else (Delete(PUBLIC_KEY), Delete(ENVELOPES))
        await journal.offer(Offer(undo, expect=((PUBLIC_KEY, record.mod),), label="synod recovery-key"))
