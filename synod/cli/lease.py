"""``synod lease``: leases, whose keys are deleted unless the lease is renewed."""

import secrets

import click
lazy import trio

from journal.limits import LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN
from journal.offers import LeaseGrant, LeaseRevoke, Offer
from journal.security.identity import OWNED_LEASE
from synod.cli.common import Target, target_options, until_interrupted, with_journal
from synod.cli.data import submit
from synod.cli.lease_ids import lease_json
from synod.cli.options import Duration, LeaseId, examples, option
from synod.cli.output import emit
lazy from journal.client import Journal


@click.group(
    epilog=examples(
        "synod lease grant 30                 prints the lease's id, such as 4711",
        "synod put alive yes --lease 4711     the key is deleted when the lease expires",
        "synod lease keep 4711                until Ctrl-C; then it expires after its TTL",
        "synod lease revoke 4711              at once",
    )
)
def lease() -> None:
    """Grant, renew and revoke leases.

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


@lease.command(
    epilog=examples("synod lease revoke 4711", "synod lease revoke -- -5    a negative id of etcd's")
)
@target_options
@click.argument("number", type=LeaseId(), metavar="ID")
def revoke(target: Target, number: int) -> None:
    """Revoke a lease, and delete its keys."""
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
