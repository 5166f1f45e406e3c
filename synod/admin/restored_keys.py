"""Checks that the keys given to a restore belong to the snapshot's cluster."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from journal.errors import InvalidRequest, VaultClosed
from journal.security.credentials import Credentials, CredentialsUnusable
from journal.security.keyring import Keyring
from journal.security.records import ISSUED, read_issued
from journal.security.vault import Vault
from journal.space import Space
from journal.versions import Record
from synod.admin.sealed import sealed_in

PAGE_KEYS = 1_000
PAGE_BYTES = 1 << 20


def mismatch(space: Space, cluster: str, folder: Path) -> str:
    """Return why a node's identity folder does not fit a space of ``cluster``; empty if it does.

    Each sealing key that a value needs must open one of its values: a single damaged value is no reason to
    refuse a restore. If nothing is sealed, the CA decides.
    """
    vault, needed, proven, authorities = Vault(folder), Counter[str](), set[str](), set[str]()
    for page in _pages(space):
        for sealed in sealed_in(page):
            needed[sealed.key_id] += 1
            if sealed.key_id not in proven:
                with suppress(InvalidRequest, VaultClosed):
                    vault.open(sealed.key, sealed.value)
                    proven.add(sealed.key_id)
        for key, record in page:
            if key.startswith(ISSUED):
                with suppress(InvalidRequest):
                    authorities.add(read_issued(record.value).authority)
    owner = _cluster_of(folder)
    whose = f"the keys in {folder}" + (f", of cluster {owner}," if owner not in ("", cluster) else "")
    if missing := sorted(needed.keys() - proven):
        lost = sum(needed[key] for key in missing)
        return (
            f"{whose} cannot decrypt {lost} of the {needed.total()} encrypted values of cluster {cluster}:"
            f" they need the encryption key {', '.join(missing)}"
        )
    if (
        not needed
        and owner != cluster
        and authorities
        and authorities.isdisjoint(Keyring(folder).authorities())
    ):
        return f"{whose} did not sign any certificate of cluster {cluster}"
    return ""


def count_sealed(space: Space) -> int:
    """Return the number of encrypted values in a key space."""
    return sum(1 for page in _pages(space) for _sealed in sealed_in(page))


def _cluster_of(folder: Path) -> str:
    try:
        return Credentials(folder).identity.cluster
    except CredentialsUnusable:  # a copy may hold the cluster's keys alone
        return ""


def _pages(space: Space) -> Iterator[list[tuple[bytes, Record]]]:
    start: bytes | None = b""
    while start is not None:
        page, start = space.scan(start, b"", None, PAGE_KEYS, PAGE_BYTES)
        yield page
