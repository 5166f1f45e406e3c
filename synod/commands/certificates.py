"""The operation of ``synod lb acme``: which CA issues certificates, and what became of their orders."""

from dataclasses import replace
from typing import Annotated, Any

lazy from cryptography import x509

from cluster.kinds import Kind
from cluster.network import https
from cluster.offers.common import put_if
from cluster.state import ClusterState
from journal.offers import Offer
from synod.api.auth.policy.needs import Need
from synod.api.console.viewer import BALANCERS
from synod.api.elbv2.certifier import directory_of
from synod.commands.expose import PORTS
from synod.commands.session import Json, Misused, Rejected, Session


async def configure_acme(
    session: Session,
    *,
    directory: str | None = None,
    root: str | None = None,
    contact: str | None = None,
    http_port: Annotated[int | None, PORTS] = None,
) -> Json:
    """Change the settings that are given. Returns all of them, and the ``certificates``."""
    await session.permissions.require_all(BALANCERS)
    given = {"directory": directory, "root": root, "contact": contact, "http_port": http_port}
    if changes := {name: value for name, value in given.items() if value is not None}:
        await session.permissions.require_all([Need("*")])
        if root is not None:
            _check_root(root)
        await session.feed()
        await (await session.context()).change(lambda state: (_changed(state, changes), None))
    state, now = (await session.feed()).state, session.wall()
    settings = https.settings_of(state)
    records = (https.certificate_of(state, host) for host in sorted(https.wanted_hosts(state)))
    return {
        "directory": directory_of(settings),
        "contact": settings.contact,
        "http_port": settings.http_port,
        "certificates": [
            {
                "host": at.record.host,
                "expires_at": at.record.expires_at or None,
                "order_at": max(now, https.order_at(at.record, settings, now, is_stored=True)),
                "cause": at.record.cause,
            }
            for at in records
            if at
        ],
    }


def _check_root(pem: str) -> None:
    try:
        x509.load_pem_x509_certificates(pem.encode())
    except ValueError:
        raise Misused("--root: expected a PEM certificate") from None
    if "PRIVATE KEY" in pem:
        raise Misused("--root has a private key, which every reader of the journal would see")


def _changed(state: ClusterState, changes: dict[str, Any]) -> Offer:
    before = https.settings_of(state)
    is_same_ca = changes.get("directory", before.directory) == before.directory
    settings = replace(before if is_same_ca else replace(before, root=""), **changes)
    if why := settings.problem():
        raise Misused(why)
    if settings.http_port != before.http_port and (routes := https.secured_routes(state)):
        why = f"{routes[0][0]} is redirected and renewed at port {before.http_port}"
        raise Rejected(why, "Remove the routes that have --https first.")
    at = state.records(Kind.ACME_SETTINGS).get(https.SETTINGS)
    return put_if(Kind.ACME_SETTINGS.key(https.SETTINGS), at.revision if at else 0, settings, "synod lb acme")
