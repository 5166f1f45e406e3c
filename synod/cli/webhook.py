"""``synod webhook``: the addresses that rules may send events to."""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import re
import secrets
import sys
import time
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from synod.cli.common import Target, examples, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse
from synod.cli.output import emit_json, table

if TYPE_CHECKING:
    from journal.client import Journal

KEY_BYTES = 32


@click.group(
    epilog=examples("synod webhook add chat https://chat.example.com/hooks/abc", "synod webhook list")
)
def webhook() -> None:
    """Manage the webhooks that rules can send events to."""


@webhook.command(
    epilog=examples(
        "synod webhook add chat https://chat.example.com/hooks/abc",
        "synod webhook add chat - < url.txt",
        "synod webhook add audit http://audit.internal/events --network 10.9.0.0/24",
    )
)
@target_options
@click.argument("name")
@click.argument("url")
@click.option(
    "--network",
    "networks",
    multiple=True,
    metavar="CIDR",
    help="Private network that the host may resolve to; repeatable.",
)
@click.option("--replace", is_flag=True, help="Replace the webhook of that name, and its signing secret.")
def add(target: Target, name: str, url: str, networks: tuple[str, ...], replace: bool) -> None:
    """Add a webhook.

    Prints its ARN and, only this once, its signing secret. URL "-" reads standard input.
    """
    from cluster.records.events import Endpoint, Webhook
    from journal.client import OfferRejected
    from journal.errors import VaultClosed
    from journal.offers import Offer, Put

    key = _key(name)
    url = sys.stdin.buffer.readline().decode(errors="replace").strip() if url == "-" else url
    origin = _checked_origin(url, networks)
    endpoint = Endpoint(url=url, signing_key=secrets.token_bytes(KEY_BYTES))

    async def put(journal: Journal) -> None:
        try:
            packed, sealed = await journal.seal(key, endpoint.pack()), True
        except VaultClosed:
            if journal.credentials is not None:
                raise
            packed, sealed = endpoint.pack(), False
            click.echo(
                "This cluster has no encryption key: anyone who reads the journal sees the URL and secret.",
                err=True,
            )
        record = Webhook(
            origin=origin, endpoint=packed, sealed=sealed, networks=networks, created_at=time.time()
        )
        expect = () if replace else ((key, 0),)
        try:
            await journal.offer(Offer((Put(key, record.pack()),), expect=expect, label=f"add webhook {name}"))
        except OfferRejected:
            raise CommandFailed(f"there is a webhook {name} already", hint="--replace replaces it.") from None

    with_journal(target, put)
    secret = f"whsec_{base64.b64encode(endpoint.signing_key).decode()}"
    if target.as_json:
        emit_json({"name": name, "arn": _arn(name), "secret": secret})
    else:
        click.echo(f"ARN     {_arn(name)}\nsecret  {secret}")


def _checked_origin(url: str, networks: tuple[str, ...]) -> str:
    from api.events.addresses import origin_of, refusal

    for network in networks:
        try:
            ipaddress.ip_network(network)
        except ValueError as error:
            raise misuse(f"--network: {error}") from None
    try:
        origin = origin_of(url)
    except ValueError as error:
        raise misuse(f"URL: {error}") from None
    host = urlsplit(url).hostname or ""
    with contextlib.suppress(ValueError):  # a name is resolved and checked for each request
        if why := refusal("127.0.0.1" if host == "localhost" else host, networks):
            raise misuse(f"URL: {why}")
    return origin


@webhook.command("list", epilog=examples("synod webhook list"))
@target_options
def list_webhooks(target: Target) -> None:
    """List webhooks.

    The path of a URL is secret, and not shown.
    """
    from cluster.records.events import WEBHOOKS, Webhook, readable
    from journal.offers import prefix_range

    found = with_journal(target, lambda journal: journal.scan(*prefix_range(WEBHOOKS)))
    named = ((key.removeprefix(WEBHOOKS).decode(errors="replace"), at.value) for key, at in found.items)
    rows = [
        {"name": name, "origin": record.origin, "networks": record.networks, "arn": _arn(name)}
        for name, value in named
        if (record := readable(Webhook, value))
    ]
    if target.as_json:
        emit_json({"webhooks": rows})
    else:
        shown = [(row["name"], row["origin"], " ".join(row["networks"]), row["arn"]) for row in rows]
        table(("name", "origin", "networks", "arn"), shown)


@webhook.command("rm", epilog=examples("synod webhook rm chat"))
@target_options
@click.argument("name")
def remove(target: Target, name: str) -> None:
    """Remove a webhook.

    Events that rules still send to it become dead letters.
    """
    from cluster.ops import near
    from cluster.records.events import WEBHOOKS
    from synod.admin.names import names_below

    key = _key(name)

    async def delete(journal: Journal) -> None:
        if await journal.get(key) is None:
            raise CommandFailed(
                f"there is no webhook {name}{near(name, await names_below(journal, WEBHOOKS))}"
            )
        await journal.delete(key, label=f"remove webhook {name}")

    with_journal(target, delete)
    if target.as_json:
        emit_json({"removed": name})
    else:
        click.echo(f"removed webhook {name}")


def _key(name: str) -> bytes:
    from api.events.arns import NAME
    from cluster.records.events import webhook_key

    if not re.fullmatch(NAME, name):
        raise misuse(f"NAME {name!r} is not 1 to 64 letters, digits, dots, hyphens and underscores")
    return webhook_key(name)


def _arn(name: str) -> str:
    """A target's ARN counts by its name alone, so this one works at an API of any region and account."""
    from api.aws.arns import Arns
    from api.core.settings import ACCOUNT_DEFAULT, REGION_DEFAULT
    from api.events.arns import webhook_arn

    return webhook_arn(Arns(REGION_DEFAULT, ACCOUNT_DEFAULT), name)
