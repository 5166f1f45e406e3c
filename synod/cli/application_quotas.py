"""The part of ``synod quota`` that is about applications of the journal."""

from collections.abc import Mapping

from cluster.syntax.sizes import size
from journal.client import Journal
from journal.security.identity import Role, identity
from journal.security.quotas import Quota, Usage, malformed_text, quota_key, read_quota
from synod.admin import quotas
from synod.admin.identities import identities
from synod.cli.client import AnyTarget
from synod.cli.common import Target, with_journal
from synod.cli.failures import misuse, rejected
from synod.cli.output import emit, emit_table, warn

COLUMNS = ("application", "stored", "leases", "leased keys", "tails")


def _of_operator(target: AnyTarget) -> Target:
    if not isinstance(target, Target):
        raise misuse(
            "an application's quota needs an operator's certificate, not an access key",
            "Run it on one of the cluster's servers, or give --endpoints and --identity.",
        )
    return target


def set_quota(target: AnyTarget, who: str, amounts: Mapping[str, int | None]) -> None:
    identity("any", Role.READER, who.partition("/")[2])  # only to validate the name
    if not amounts:
        raise misuse(f"give --bytes, --leases or --tails for {who}")

    async def run(journal: Journal) -> Quota:
        if all(known.who != who for known in await identities(journal)):
            warn(f"the cluster has not seen {who} yet; `synod ca list` shows those that it has")
        return await quotas.set_quota(journal, who, amounts)

    quota = with_journal(_of_operator(target), run)
    emit(target.as_json, {"application": who, "quota": quota._asdict()}, f"{who} may use {_described(quota)}")


def remove_quota(target: AnyTarget, who: str) -> None:
    async def run(journal: Journal) -> None:
        if await journal.get(quota_key(who)) is None:
            raise rejected(f"no quota was set for {who}", "`synod quota list --apps` shows the quotas.")
        await journal.delete(quota_key(who), label="synod quota")

    with_journal(_of_operator(target), run)
    document = {"application": who, "quota": Quota()._asdict()}
    emit(target.as_json, document, f"{who} has the default quota: {_described(Quota())}")


def list_usage(target: AnyTarget) -> None:
    direct = _of_operator(target)

    async def run(journal: Journal) -> tuple[list[Usage], dict[str, bytes]]:
        nodes = quotas.Nodes(journal, direct.access(), direct.timeout_s)
        return await quotas.usages(nodes), await quotas.stored_quotas(journal)

    usages, stored = with_journal(direct, run)
    seen = {usage.who for usage in usages}
    for who, record in stored.items():
        if text := malformed_text(who, record):
            warn(text)
        if who not in seen:
            warn(f"the cluster has not seen {who} yet; `synod quota rm {who}` removes its quota")
            usages.append(Usage(who, read_quota(record), 0, 0, 0, 0))
    usages.sort(key=lambda usage: usage.who)
    document = {"applications": [_as_json(usage) for usage in usages]}
    emit_table(target.as_json, document, COLUMNS, map(_cells, usages), right=COLUMNS[1:])


def _as_json(usage: Usage) -> dict[str, object]:
    used = usage._asdict()
    who, quota, is_counting = used.pop("who"), used.pop("quota"), used.pop("is_counting")
    limits = quota._asdict() | {"leased_keys": quota.leased_keys}
    return {"application": who, "used": used, "quota": limits, "is_counting": is_counting}


def _cells(usage: Usage) -> tuple[str, ...]:
    quota = usage.quota
    stored = size(usage.bytes) + ("" if quota.bytes is None else f" of {size(quota.bytes)}")
    counts = (usage.leases, quota.leases), (usage.leased_keys, quota.leased_keys), (usage.tails, quota.tails)
    return (
        usage.who,
        f"(counting) {stored}" if usage.is_counting else stored,
        *(f"{used}" if limit is None else f"{used} of {limit}" for used, limit in counts),
    )


def _described(quota: Quota) -> str:
    stored = "any number of bytes" if quota.bytes is None else size(quota.bytes)
    leases, tails = ("any number of" if limit is None else limit for limit in (quota.leases, quota.tails))
    return f"{stored}, {leases} leases, and {tails} tails at each node"
