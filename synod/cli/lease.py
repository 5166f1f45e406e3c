"""``synod lease``: leases, whose keys are deleted unless the lease is renewed."""

import secrets

import click
lazy import trio

from journal.limits import LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN
from journal.offers import LeaseGrant, LeaseRevoke, Offer
from journal.security.identity import OWNED_LEASE
from synod.cli.common import Target, target_options, until_interrupted, with_journal
from synod.cli.data import submit
from synod.cli.failures import misuse
from synod.cli.lease_ids import lease_json
from synod.cli.options import Duration, LeaseId, examples, option
from synod.cli.output import emit, emit_table
lazy from journal.client import Journal
lazy from synod.admin import identities, quotas


@click.group(
    epilog=examples(
        "synod lease grant 30                 prints the lease's id, such as 4711",
        "synod put alive yes --lease 4711     the key is deleted when the lease expires",
        "synod lease keep 4711                until Ctrl-C; then it expires after its TTL",
        "synod lease revoke 4711              at once",
        "synod lease list",
    )
)
def lease() -> None:
    """Grant, renew, list and revoke leases.

    A lease that is not renewed expires, and its keys are deleted. jq and JavaScript round ids above
    2^53, so JSON repeats those as the string lease_text.
    """


@lease.command(epilog=examples("synod lease grant 30", "synod lease grant 0.5 --id 4711 --json"))
@target_options
@click.argument("ttl", type=Duration(LEASE_TTL_MS_MIN / 1000, LEASE_TTL_MS_MAX // 1000), metavar="SECONDS")
@option("--id", "number", type=LeaseId(), metavar="ID", help="Lease id.  [default: random]")
def grant(target: Target, ttl: float, number: int | None) -> None:
    """Grant a lease with a TTL of SECONDS, and print its id."""
    access, rng = target.access(), secrets.SystemRandom()
    drawn = number or (
        access.credentials.identity.new_lease(rng) if access else rng.randrange(1, OWNED_LEASE)
    )
    revision = submit(target, Offer((LeaseGrant(drawn, round(ttl * 1000)),), label="synod lease"))
    emit(target.as_json, {**lease_json(drawn), "ttl_ms": round(ttl * 1000), "revision": revision}, drawn)


async def _leases(target: Target, journal: Journal, owner: str | None) -> list[quotas.ListedLease]:
    nodes = quotas.Nodes(journal, target.access(), target.timeout_s)
    if owner is None:
        return await quotas.list_leases(nodes)
    known = await identities.resolve_name(journal, owner)
    return await quotas.list_leases(nodes, identities.leases_of(known.who, known.grant))


@lease.command("list", epilog=examples("synod lease list", "synod lease list --owner app/shop --json"))
@target_options
@option("--owner", metavar="ROLE/NAME", help="List only this identity's.")
def list_(target: Target, owner: str | None) -> None:
    """List the leases of both APIs, with their owners."""
    leases = with_journal(target, lambda journal: _leases(target, journal, owner), forever=True)
    document = {"leases": [listed._asdict() | lease_json(listed.lease) for listed in leases]}
    columns = ("lease", "owner", "TTL (s)", "granted at", "keys")
    rows = (
        (
            listed.lease,
            listed.owner or "-",
            f"{listed.ttl_ms / 1000:.13g}",
            listed.granted_revision,
            listed.keys,
        )
        for listed in leases
    )
    emit_table(target.as_json, document, columns, rows, right=columns[2:])


@lease.command(
    epilog=examples(
        "synod lease revoke 4711",
        "synod lease revoke -- -5               a negative id of etcd's",
        "synod lease revoke --owner app/shop    all of its leases",
    )
)
@target_options
@click.argument("number", type=LeaseId(), metavar="[ID]", required=False)
@option("--owner", metavar="ROLE/NAME", help="Revoke all of this identity's leases instead.")
def revoke(target: Target, number: int | None, owner: str | None) -> None:
    """Revoke a lease, and delete its keys."""
    if (number is None) == (owner is None):
        raise misuse("give either a lease's ID or --owner")
    if number is None:

        async def end_all(journal: Journal) -> int:
            leases = await _leases(target, journal, owner)
            return await quotas.end_leases(journal, (listed.lease for listed in leases))

        ended = with_journal(target, end_all, forever=True)
        emit(target.as_json, {"revoked": ended}, f"leases revoked: {ended}")
        return
    revision = submit(target, Offer((LeaseRevoke(number),), label="synod lease"))
    emit(target.as_json, {"revision": revision}, f"revision {revision}")


@lease.command(epilog=examples("synod lease keep 4711", "synod lease keep 4711 --once"))
@target_options
@click.argument("number", type=LeaseId(), metavar="ID")
@option("--once", is_flag=True, help="Renew once and exit.")
def keep(target: Target, number: int, once: bool) -> None:
    """Keep a lease alive until Ctrl-C."""

    async def renew(journal: Journal) -> None:
        ttl_ms = await journal.keep_alive(number)
        emit(
            target.as_json,
            {**lease_json(number), "ttl_ms": ttl_ms},
            f"lease {number} expires in {ttl_ms / 1000:g} s",
        )
        while not once:  # until the lease is gone, or no node responds within the timeout
            await trio.sleep(ttl_ms / 3000)
            ttl_ms = await journal.keep_alive(number)

    with until_interrupted(not once):
        with_journal(target, renew, forever=not once)
