"""Administration of identities in a running cluster. Changes are offers, so their author is recorded."""

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from cluster.feed import follow
from cluster.ops import ClusterError, InstanceNotFound, near
from cluster.state import InstanceView
from journal.client import Journal, OfferRejected
from journal.client.clock import journal_time
from journal.client.join_tokens import new_token, signing_fingerprint
from journal.errors import InvalidRequest
from journal.offers import Delete, Offer, Put, prefix_range
from journal.security.authority import new_serial
from journal.security.grants import Grant
from journal.security.identity import Identity, Role, identity
from journal.security.records import (
    ISSUED,
    REVOKED,
    TOKENS,
    Issued,
    Token,
    issued_key,
    pack_revoked,
    read_issued,
    read_token,
    revoked_below,
    revoked_key,
    token_key,
)
from journal.security.tokens import LIFE_S, JoinToken
from journal.status import NodeStatus
from synod.admin.members import statuses_of

AHEAD_S = 300
"""Longer than an offer takes, and than clocks differ."""
ASK_S = 2.0
"""How long a node may take to say when its certificate expires."""
SILENT_S = 3.0
"""A node that was not heard for so long is taken to be down: peers say something each second."""
TOKENS_KEPT_S = 86_400
"""So long it is known of a token that has expired what became of it."""
TOKENS_FORGOTTEN_MAX = 500
"""With each new one: an offer's size is limited."""


class Known(NamedTuple):
    """An identity, as the journal knows it."""

    who: str
    """Role and name."""
    expires_s: int | None
    """Since 1970. None: the journal has no record of its certificate, and it did not say."""
    is_revoked: bool
    before_restore: bool = False
    """Whether its certificate names the cluster that this one was restored from."""
    grant: Grant | None = None
    """An application's keys, in its last certificate."""

    def state(self, now: float) -> str:
        if self.is_revoked:
            return "revoked"
        if self.before_restore:
            return "old cluster"
        if self.expires_s is None:
            return "unknown"
        return "expired" if self.expires_s <= now else "valid"


class Revoked(NamedTuple):
    """What a revocation did."""

    who: str
    was_revoked: bool
    """Whether its last known certificate was refused already."""
    tokens: int
    """Unused join tokens that were cancelled."""


class IdentityNotFound(ClusterError):
    """The cluster knows no identity of that name."""


class MajorityNeeded(ClusterError):
    """Without that node the cluster could commit nothing."""


async def create_token(
    journal: Journal,
    role: Role,
    name: str,
    hosts: Iterable[str],
    life_s: float = LIFE_S,
    grant: Grant | None = None,
) -> JoinToken:
    """Create a one-time join token. Raises ``InvalidRequest`` if neither journal nor caller knows a CA."""
    fingerprint, now = await signing_fingerprint(journal), await journal_time(journal)
    token, kept = new_token(role, name, hosts, fingerprint, life_s, grant, now)
    await keep_tokens(journal, {token.digest: kept}, f"a token for {role}/{name or 'whoever joins'}")
    return token


async def keep_tokens(journal: Journal, kept: Mapping[str, Token], label: str) -> None:
    """Enter join tokens by their digests, and forget those that expired long ago."""
    old = await journal_time(journal) - TOKENS_KEPT_S
    tokens = await journal.scan(*prefix_range(TOKENS))
    gone = [Delete(key) for key, record in tokens.items if read_token(record.value).expires_s < old]
    made = [Put(token_key(digest), token.pack()) for digest, token in kept.items()]
    await journal.offer(Offer((*made, *gone[:TOKENS_FORGOTTEN_MAX]), label=label))


class NothingRevoked(IdentityNotFound):
    """The identity whose certificates were to be revoked is unknown."""


async def revoke(journal: Journal, name: str, *, is_unlisted: bool = False, force: bool = False) -> Revoked:
    """Have all present certificates of an identity refused, and cancel the unused join tokens that name it.
    The record also makes the leader end its leases.

    ``name``: with its role, or alone where there is one only. ``is_unlisted``: the cluster need not know it.
    ``force``: even a node without which no majority is left.
    Raises ``IdentityNotFound``, ``InvalidRequest`` or ``MajorityNeeded``.
    """
    known = {each.who: each for each in await identities(journal)}
    tokens = await _unused_tokens(journal, await journal_time(journal))
    names = {*known, *tokens.values(), *(f"{Role.NODE}/{member.node}" for member in await journal.members())}
    if journal.credentials is not None:
        names.add(journal.credentials.identity.short)
    try:
        who = _resolve(name, sorted(names), is_unlisted)
    except IdentityNotFound as error:
        raise NothingRevoked(str(error)) from None
    if who.startswith(f"{Role.NODE}/") and not force:
        _check_majority(await journal.status(), who, await revoked_names(journal))
    cancelled = [Delete(key) for key, named in tokens.items() if named == who]
    now = await journal_time(journal)
    record = await journal.get(issued_key(who))
    newest = read_issued(record.value) if record is not None else Issued(0, "", 0)
    below = max(new_serial(now), newest.serial + 1)  # the clock of who signed it may be ahead
    key, unchanged = revoked_key(who), (issued_key(who), record.mod if record is not None else 0)
    first_leases = leases_of(who, newest.grant).start, *newest.earlier_leases
    try:
        revocation = Put(key, pack_revoked(below, *first_leases))
        await journal.offer(Offer((revocation, *cancelled), expect=(unchanged,), label="synod revoke"))
    except OfferRejected:  # it has just renewed, and may do so again and again: get ahead of it
        ahead = pack_revoked(below + (AHEAD_S * 1000 << 64), *first_leases)
        await journal.offer(Offer((Put(key, ahead), *cancelled), label="synod revoke"))
    return Revoked(who, who in known and known[who].is_revoked, len(cancelled))


def leases_of(who: str, grant: Grant | None) -> range:
    """Return the lease ids of a role and name; none for an application whose ``grant`` is unknown."""
    role, _slash, name = who.partition("/")
    is_known = role in set(Role) and (role == Role.APP) == (grant is not None)
    return Identity("", Role(role), name, grant).leases if is_known else range(0)


async def resolve_name(journal: Journal, name: str) -> Known:
    """Return the identity that ``name`` means. Raises ``IdentityNotFound`` or ``InvalidRequest``."""
    known = {entry.who: entry for entry in await identities(journal)}
    if journal.credentials is not None:
        own = journal.credentials.identity
        known.setdefault(own.short, Known(own.short, None, False, grant=own.grant))
    return known[_resolve(name, sorted(known), is_unlisted=False)]


def _check_majority(status: NodeStatus, who: str, revoked: Set[str]) -> None:
    """Raise ``MajorityNeeded`` if too few voters would be left: then no token could let the node in again."""
    voters = {f"{Role.NODE}/{member.node}" for member in status.members if member.voter}
    silent = {
        f"{Role.NODE}/{peer.node}"
        for peer in status.peers
        if peer.heard_ago_s is None or peer.heard_ago_s > SILENT_S
    }
    left = voters - revoked - silent - {who}
    if who in voters - revoked - silent and len(voters) > 1 and 2 * len(left) <= len(voters):
        out = "".join(
            f"{name} is {'revoked' if name in revoked else 'unreachable'}, and "
            for name in sorted(voters & {*revoked, *silent})
        )
        raise MajorityNeeded(
            f"{out}without {who}, {len(left)} of {len(voters)} voters are not a majority: the cluster would"
            " stop. Change the members first (docs/guides/members.md), or use --force"
        )


def _resolve(name: str, names: Sequence[str], is_unlisted: bool) -> str:
    """Return the role and name that ``name`` means."""
    found = [who for who in names if name in (who, who.partition("/")[2])]
    if len(found) > 1:
        raise InvalidRequest("name", f"{name!r} is ambiguous: name one of {' and '.join(found)}")
    if found:
        return found[0]
    role, slash, rest = name.partition("/")
    if is_unlisted:
        if not slash:
            raise InvalidRequest("name", f"{name!r}: --unlisted needs ROLE/NAME")
        identity("any", Role.READER if role == Role.APP else role, rest)  # all grants of a name are revoked
        return name
    suggestion = near(name, names if slash else dict.fromkeys(who.partition("/")[2] for who in names))
    raise IdentityNotFound(f"there is no identity {name}{suggestion}")


async def _unused_tokens(journal: Journal, now: float) -> dict[bytes, str]:
    """Return the role and name that each join token would still let in, by the token's key."""
    stored = await journal.scan(*prefix_range(TOKENS))
    tokens = {key: read_token(record.value) for key, record in stored.items}
    return {
        key: f"{token.role}/{token.name}"
        for key, token in tokens.items()
        if token.name and not token.used_by and token.expires_s > now
    }


async def identities(journal: Journal) -> list[Known]:
    """Return whom the journal knows, those first whose certificates end first."""
    issued = await journal.scan(*prefix_range(ISSUED))
    revoked = dict((await journal.scan(*prefix_range(REVOKED))).items)
    found = []
    for key, record in issued.items:
        who, certificate = key.removeprefix(ISSUED).decode(), read_issued(record.value)
        stop = revoked.get(revoked_key(who))
        is_revoked = stop is not None and certificate.serial < revoked_below(stop.value)
        found.append(
            Known(who, certificate.expires_s, is_revoked, certificate.before_restore, certificate.grant)
        )
    return _by_expiry(found)


async def all_identities(journal: Journal) -> list[Known]:
    """Return ``identities``, and those that the journal has no certificate of: members, and who was revoked.

    The first nodes get their certificates before there is a journal, so they are asked.
    """
    found = {each.who: each for each in await identities(journal)}
    found |= {who: Known(who, None, True) for who in await revoked_names(journal) - found.keys()}
    has_tls = (await journal.status()).tls not in ("", "off")

    unlisted = [each for each in await journal.members() if f"{Role.NODE}/{each.node}" not in found]
    for member, status in await statuses_of(journal, unlisted, ASK_S):
        who = f"{Role.NODE}/{member.node}"
        if isinstance(status, str):
            if has_tls:
                found[who] = Known(who, None, False)
        elif status.identity_ends_s:  # else it runs without an identity
            found[who] = Known(who, int(status.identity_ends_s), False)
    return _by_expiry(found.values())


def _by_expiry(found: Iterable[Known]) -> list[Known]:
    return sorted(found, key=lambda known: (known.expires_s is None, known.expires_s or 0, known.who))


async def revoked_names(journal: Journal) -> set[str]:
    """Return who was revoked and has no newer certificate, whether it is listed or not."""
    revoked = await journal.scan(*prefix_range(REVOKED))
    valid = {each.who for each in await identities(journal) if not each.is_revoked}
    return {key.removeprefix(REVOKED).decode() for key, _record in revoked.items} - valid


async def instance_of(journal: Journal, name: str) -> InstanceView:
    """Return the container instance of an agent's name, in any ECS cluster. Raises ``InstanceNotFound``."""
    async with follow(journal) as feed:
        views = {view.id: view for cluster in feed.state.clusters for view in feed.state.instances(cluster)}
    if name not in views:
        raise InstanceNotFound(f"there is no container instance {name}{near(name, views)}")
    return views[name]
