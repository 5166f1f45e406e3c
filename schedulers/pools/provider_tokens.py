"""The identities of a pool's machines: a join token for each new one, and its revocation in the end.

``cluster.access.admission`` has the rules by which nodes allow this. A scheduler with no identity skips it.
"""

from collections.abc import Set
from contextlib import suppress

from cluster.access.admission import GRANTED, PERMANENTLY, binding_key, grant_key, instance_for, is_granted
from cluster.access.roles import BINDINGS
from cluster.offers.common import label_of
from journal.client import Journal, OfferRejected
from journal.client.clock import journal_time
from journal.client.join_tokens import new_token, signing_fingerprint
from journal.errors import InvalidRequest
from journal.offers import Delete, Mutation, Offer, Put, prefix_range
from journal.security.identity import Role
from journal.security.records import TOKENS, issued_key, read_token, revoked_key, token_key
from journal.security.tokens import JoinToken
from schedulers.pools.provider_program import ProviderFailed

_DELETED_MAX = 500
"""An offer's size is limited. The other tokens follow in the next round."""


async def require_grant(journal: Journal) -> None:
    """Raise ``ProviderFailed`` unless this scheduler may admit machines, or has no need to."""
    if journal.credentials is None or (who := journal.credentials.identity).role is not Role.SCHEDULER:
        return
    record = await journal.get(grant_key(who.name))
    if not is_granted(record.value if record else None):
        command = f"synod put {grant_key(who.name).decode()} {GRANTED.decode()}"
        raise ProviderFailed(f"{who.short} may not admit machines; to allow it, run `{command}`")


async def own_clusters(journal: Journal) -> tuple[str, ...] | None:
    """Return the clusters to which this scheduler is bound; None if it is not."""
    if journal.credentials is None or (who := journal.credentials.identity).role is not Role.SCHEDULER:
        return None
    record = await journal.get(BINDINGS + who.short.encode())
    return None if record is None else tuple((record.value or b"").decode(errors="replace").split())


async def admit(journal: Journal, cluster: str, pool: str, machine: str, life_s: float) -> JoinToken | None:
    """Return a token for a machine; None if it has joined already, or was revoked."""
    instance = instance_for(cluster, pool, machine)
    who, label = f"{Role.AGENT}/{instance}", label_of(f"admit machine {machine}")
    # In an offer of its own: nodes accept a token only for an agent that is bound.
    binding = binding_key(instance)
    if await journal.get(binding) is None:
        with suppress(OfferRejected):
            await journal.offer(Offer((Put(binding, cluster.encode()),), expect=((binding, 0),), label=label))
    if await journal.get(issued_key(who)) or await journal.get(revoked_key(who)):
        return None
    fingerprint, now = await signing_fingerprint(journal), await journal_time(journal)
    token, kept = new_token(Role.AGENT, instance, (), fingerprint, life_s, now=now)
    key = token_key(token.digest)
    absent = tuple((each, 0) for each in (key, issued_key(who), revoked_key(who)))
    await journal.offer(Offer((Put(key, kept.pack()),), expect=absent, label=label))
    return token


async def revoke(journal: Journal, cluster: str, pool: str, machine: str) -> None:
    """Revoke a machine's identity, and delete its tokens in the same offer: one of them would readmit it."""
    instance = instance_for(cluster, pool, machine)
    key = revoked_key(f"{Role.AGENT}/{instance}")
    if await journal.get(binding_key(instance)) is None:
        return
    record = await journal.get(key)
    if record is None or record.value != PERMANENTLY:
        at = await journal.revision()
        tokens = await _tokens(journal, {instance})
        mutations: tuple[Mutation, ...] = Put(key, PERMANENTLY), *map(Delete, tokens)
        label = label_of(f"revoke machine {machine}")
        await journal.offer(Offer(mutations, ranges=(prefix_range(TOKENS),), at=at, label=label))


async def delete_tokens(journal: Journal, instances: Set[str]) -> None:
    """Delete the tokens of machines that have joined. After a takeover a machine may have a spare one."""
    if instances and (tokens := await _tokens(journal, instances)):
        await journal.offer(
            Offer(tuple(map(Delete, tokens[:_DELETED_MAX])), label="delete machines' join tokens")
        )


async def _tokens(journal: Journal, instances: Set[str]) -> list[bytes]:
    found = []
    for key, record in (await journal.scan(*prefix_range(TOKENS))).items:
        with suppress(InvalidRequest):
            token = read_token(record.value)
            if token.role == Role.AGENT and token.name in instances:
                found.append(key)
    return found
