"""Keeps the nodes' secret keys in the journal, encrypted to the recovery key (``journal.security.recovery``).

The leader stores them again whenever they or the recovery key change. Rotations wait for that before they use
a new key, so no snapshot has a value or a certificate whose key it lacks.
"""

from contextlib import suppress
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import OfferRejected, connect
from journal.errors import JournalError
from journal.offers import Offer, Put
from journal.security import recovery
from journal.security.access import Access, terms
from journal.security.keyring import RECOVERY_PUBLIC_KEY, Keyring
from journal.security.records import AUTHORITIES, read_authorities
from journal.security.recovery import ENVELOPES, PUBLIC_KEY, Contents, NodeKeys
from journal.security.registrar import Registrar, fingerprint_of
from journal.security.vault import Vault
from journal.util.files import exists
from journal.versions import Record
lazy from journal.node import Node

POLL_S = 1.0
LEADER_POLL_S = 0.1
RETRY_S_MAX = 10.0


async def escrow_keys(node: Node, access: Access, log: FilteringBoundLogger) -> None:
    """Run alongside a node until cancelled."""
    folder, pause_s = access.credentials.folder, POLL_S
    while True:
        while node.leader_endpoint[0] is None:  # noqa: ASYNC110  # there is no trio event for it
            await trio.sleep(LEADER_POLL_S)
        try:
            if offer := _next_offer(node, folder):
                endpoints = [member.endpoint for member in node.newest_members]
                async with connect(endpoints, cluster=node.config.cluster, **terms(access)) as journal:
                    with suppress(OfferRejected):  # this node's state was behind
                        await journal.offer(offer)
            pause_s = POLL_S
        except (JournalError, OSError, ValueError) as error:
            if pause_s < RETRY_S_MAX <= 2 * pause_s:
                log.warning("recovery.keys_not_stored", reason=str(error))
            pause_s = min(2 * pause_s, RETRY_S_MAX)
        await trio.sleep(pause_s)


def _next_offer(node: Node, folder: Path) -> Offer | None:
    public_key, first = node.space.get(PUBLIC_KEY), folder / RECOVERY_PUBLIC_KEY
    if public_key is not None:
        first.unlink(missing_ok=True)
        if node.leader_endpoint[0] != node.config.node or not Keyring(folder).is_there:
            return None
        return _store_keys(node, folder, public_key.value, public_key)
    # The cluster's first node knows the public key from before there was a journal.
    return _store_keys(node, folder, first.read_bytes(), None) if exists(first) else None


def _store_keys(node: Node, folder: Path, public_key: bytes, recorded: Record | None) -> Offer | None:
    """Return the offer that stores this node's keys; None if the journal has them."""
    registrar, vault = Registrar(folder), Vault(folder)
    authorities, stored = node.space.get(AUTHORITIES), node.space.get(ENVELOPES)
    trusted = registrar.trusted(registrar.in_force(read_authorities(authorities and authorities.value)))
    own = registrar.keyring.authorities()
    fingerprints = tuple(each for each in map(fingerprint_of, trusted) if each in own)
    contents = Contents(public_key.decode(), fingerprints, tuple(vault.key_ids))
    if not fingerprints or (recorded and contents == recovery.newest_contents(stored and stored.value)):
        return None
    keys = NodeKeys(tuple(own[each].pack().decode() for each in fingerprints), vault.pack().decode())
    older = recovery.read_envelopes(stored and stored.value)
    envelopes = recovery.with_envelope(older, recovery.encrypt(keys, contents))
    first = () if recorded else (Put(PUBLIC_KEY, public_key),)
    return Offer(
        (*first, Put(ENVELOPES, recovery.pack_envelopes(envelopes))),
        expect=((PUBLIC_KEY, recorded.mod if recorded else 0), (ENVELOPES, stored.mod if stored else 0)),
        label="keys for recovery",
    )
