"""Records in the journal the certificates that were issued or invalidated outside it.

``synod init`` and a restore sign an operator's certificate on a node's disk; a node signs for the tokens of
``synod init`` before there is a majority; and a node sees a certificate of ``synod ca issue`` at first use.
The node records them, so that they are listed, can be revoked by name, and are awaited by a CA rotation.
After a restore it marks the old cluster's certificates, which are refused.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import Journal, OfferRejected, connect
from journal.errors import InvalidRequest, JournalError
from journal.offers import Delete, Offer, Put, prefix_range
from journal.security.access import Access, terms
from journal.security.credentials import OWN
from journal.security.identity import Role
from journal.security.keyring import OPERATOR
from journal.security.records import ISSUED, issued_key, read_issued, revoked_key
from journal.security.registrar import Registrar
from journal.snapshots.origin import Origin
from journal.util.files import exists
from journal.versions import Record
lazy from journal.node import Node

POLL_S = 1.0
LEADER_POLL_S = 0.1
RETRY_S_MAX = 60.0


async def record_issued(node: Node, access: Access, origin: Origin | None, log: FilteringBoundLogger) -> None:
    """Record pending certificates in the journal. Runs alongside a node until cancelled."""
    folder = access.credentials.folder
    registrar = Registrar(folder)
    # Data of 0.2.0: it did not queue the first operator's certificate, so check that once per start.
    first = [file for file in (folder / OPERATOR / OWN,) if exists(file)]
    pause_s = POLL_S
    while True:
        try:
            notes = registrar.keyring.issued()
            if first or notes or origin:
                if node.leader_endpoint[0] is None:
                    await trio.sleep(LEADER_POLL_S)
                    continue
                endpoints = [member.endpoint for member in node.newest_members]
                async with connect(endpoints, cluster=node.config.cluster, **terms(access)) as journal:
                    if origin is not None:
                        stored = await journal.scan(*prefix_range(ISSUED))
                        await journal.offer_many(disown(stored.items, origin, int(time.time())))
                        revoked = await journal.scan(*prefix_range(revoked_key(f"{Role.NODE}/")))
                        await journal.offer_many(forget_revoked_nodes(revoked.items, origin))
                    for file in (*first, *notes):
                        await _enter(journal, registrar, file, node.config.cluster)
                for file in notes:
                    file.unlink(missing_ok=True)
                first, origin = [], None
            pause_s = POLL_S
        except (JournalError, OSError) as error:
            if pause_s < RETRY_S_MAX <= 2 * pause_s:
                log.warning("identity.not_listed", reason=str(error))
            pause_s = min(2 * pause_s, RETRY_S_MAX)
        await trio.sleep(pause_s)


def disown(stored: Iterable[tuple[bytes, Record]], origin: Origin, now_s: int) -> list[Offer]:
    """Return offers that mark the records of certificates issued before a restore as ``before_restore``.

    They count as expired, so that no rotation waits for them. The old nodes are dropped: the restored
    cluster has members of its own. An offer is rejected if its identity has joined again meanwhile.
    """
    offers = []
    for key, record in stored:
        if record.mod > origin.revision:
            continue
        with suppress(InvalidRequest):
            issued = read_issued(record.value)
            old = issued._replace(expires_s=min(issued.expires_s, now_s), before_restore=True)
            is_node = key.startswith(issued_key(f"{Role.NODE}/"))
            change = Delete(key) if is_node else Put(key, old.pack())
            offers.append(Offer((change,), expect=((key, record.mod),), label="issued before the restore"))
    return offers


def forget_revoked_nodes(stored: Iterable[tuple[bytes, Record]], origin: Origin) -> list[Offer]:
    """Return offers that delete the old nodes' revocations, so that they do not apply to reused node ids."""
    return [
        Offer((Delete(key),), expect=((key, record.mod),), label="revoked before the restore")
        for key, record in stored
        if record.mod <= origin.revision
    ]


async def _enter(journal: Journal, registrar: Registrar, file: Path, cluster: str) -> None:
    """Record a certificate. If the journal has a later one for that identity, only note its lease ids."""
    try:
        described = registrar.describe(await trio.Path(file).read_bytes())
    except OSError:
        return
    if described is None or described[0].cluster != cluster:
        return
    identity, issued = described
    key = issued_key(identity.short)
    while True:
        record, new = await journal.get(key), issued
        with suppress(InvalidRequest):
            recorded = None if record is None else read_issued(record.value)
            if recorded is not None and recorded.serial >= issued.serial and not recorded.before_restore:
                if (new := recorded.with_leases_of(issued, identity)) == recorded:
                    return
            elif recorded is not None:
                new = issued.with_leases_of(recorded, identity)
        expect = ((key, 0 if record is None else record.mod),)
        with suppress(OfferRejected):
            await journal.offer(
                Offer((Put(key, new.pack()),), expect=expect, label=f"{identity.short} issued")
            )
            return
