"""``synod webhook``: the addresses that rules may send events to."""

import base64
import ipaddress
import re
import secrets
import sys
import time
from contextlib import suppress
from functools import partial

import click

from cluster.codec import RecordInvalid
from cluster.ops import near
from cluster.records.events import RULES, WEBHOOKS, Endpoint, Webhook, rule_key, webhook_key
from cluster.update import Table
from journal.client import Journal, OfferRejected
from journal.errors import VaultClosed
from journal.offers import Delete, Offer, Put, prefix_range
from journal.util.text import decode_text
from synod.api.aws.arns import Arns
from synod.api.core.settings import ACCOUNT_DEFAULT, REGION_DEFAULT
from synod.api.events import chat
from synod.api.events.addresses import literal_refusal, origin_of
from synod.api.events.arns import NAME, webhook_arn
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse, validating
from synod.cli.options import examples, option
from synod.cli.output import emit, emit_table, warn
from synod.cli.reader import require_reader

KEY_BYTES = 32


@click.group(
    epilog=examples("synod webhook add chat https://chat.example.com/hooks/abc", "synod webhook list")
)
def webhook() -> None:
    """Manage the webhooks that rules can send events to."""


@webhook.command(
    epilog=examples(
        "synod webhook add chat https://chat.example.com/hooks/abc",
        "synod webhook add chat --alarms - < url.txt",
        "synod webhook add audit http://audit.internal/events --network 10.9.0.0/24",
    )
)
@target_options
@click.argument("name")
@click.argument("url")
@option(
    "--network",
    "networks",
    multiple=True,
    metavar="CIDR",
    help="Private network that the host may resolve to; repeatable.",
)
@option("--alarms", is_flag=True, help="Send each built-in alarm and its end, as a Slack-compatible message.")
@option("--ping", is_flag=True, help="Call the URL every minute while all is well.")
@option(
    "--replace",
    is_flag=True,
    help="Replace the webhook's URL and signing secret; its use stays.",
)
def add(
    target: Target, name: str, url: str, networks: tuple[str, ...], replace: bool, alarms: bool, ping: bool
) -> None:
    """Add a webhook.

    Prints its ARN and, only this once, its signing secret. URL "-" reads standard input.
    """
    key = _key(name)
    if alarms and ping:
        raise misuse("--alarms cannot be combined with --ping: an alarm would count as a sign of health")
    if url == "-":
        with validating("standard input"):
            url = decode_text(sys.stdin.buffer.readline()).strip()
    origin = _checked_origin(url, networks)
    require_reader()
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
        keeps_use = replace and not (alarms or ping)
        record = Webhook(
            origin=origin,
            endpoint=packed,
            sealed=sealed,
            networks=networks,
            is_pinged=await _was_pinged(journal, key) if keeps_use else ping or None,
            created_at=time.time(),
        )
        rule = chat.rule_for(name, _arn(name), time.time())
        routing = Put(rule_key(rule.name), rule.pack()) if alarms else Delete(rule_key(rule.name))
        mutations = Put(key, record.pack()), *(() if keeps_use else (routing,))
        expect = () if replace else ((key, 0),)
        try:
            await journal.offer(Offer(mutations, expect=expect, label=f"add webhook {name}"))
        except OfferRejected:
            raise CommandFailed(f"webhook {name} already exists", hint="--replace replaces it.") from None

    with_journal(target, put)
    secret = f"whsec_{base64.b64encode(endpoint.signing_key).decode()}"
    document = {"name": name, "arn": _arn(name), "secret": secret}
    emit(target.as_json, document, f"ARN     {_arn(name)}", f"secret  {secret}")


async def _was_pinged(journal: Journal, key: bytes) -> bool | None:
    stored = await journal.get(key)
    with suppress(RecordInvalid):
        return Webhook.unpack(stored.value).is_pinged if stored else None
    return None


def _checked_origin(url: str, networks: tuple[str, ...]) -> str:
    with validating("--network"):
        for network in networks:
            ipaddress.ip_network(network)
    with validating("URL"):
        origin = origin_of(url)
    if why := literal_refusal(url, networks):
        raise misuse(f"URL: {why}")
    return origin


@webhook.command("list", epilog=examples("synod webhook list"))
@target_options
def list_webhooks(target: Target) -> None:
    """List webhooks.

    The path of a URL is secret, and not shown.
    """
    records = with_journal(target, partial(Table(Webhook, webhook_key, WEBHOOKS).list, report=warn))
    rules = with_journal(target, partial(names_below, prefix=RULES))
    uses = {
        name: "ping" if hook.is_pinged else "alarms" if chat.rule_name(name) in rules else ""
        for name, hook in records.items()
    }
    rows = [
        {
            "name": name,
            "origin": hook.origin,
            "networks": hook.networks,
            "arn": _arn(name),
            "sends": uses[name],
        }
        for name, hook in records.items()
    ]
    cells = [
        (name, hook.origin, " ".join(hook.networks), _arn(name), uses[name]) for name, hook in records.items()
    ]
    emit_table(target.as_json, {"webhooks": rows}, ("name", "origin", "networks", "arn", "sends"), cells)


@webhook.command("rm", epilog=examples("synod webhook rm chat"))
@target_options
@click.argument("name")
def remove(target: Target, name: str) -> None:
    """Remove a webhook.

    Events that rules still send to it become dead letters.
    """
    key = _key(name)

    async def delete(journal: Journal) -> None:
        if await journal.get(key) is None:
            raise CommandFailed(
                f"there is no webhook {name}{near(name, await names_below(journal, WEBHOOKS))}"
            )
        await journal.offer(
            Offer((Delete(key), Delete(rule_key(chat.rule_name(name)))), label=f"remove webhook {name}")
        )

    with_journal(target, delete)
    emit(target.as_json, {"removed": name}, f"removed webhook {name}")


async def names_below(journal: Journal, prefix: bytes) -> list[str]:
    """Return what follows a prefix in each key, to suggest in place of a name that was not found."""
    stored = await journal.scan(*prefix_range(prefix))
    return [key.removeprefix(prefix).decode(errors="replace") for key, _record in stored.items]


def _key(name: str) -> bytes:
    if not re.fullmatch(NAME, name):
        raise misuse(f"NAME {name!r} is not 1 to 64 letters, digits, dots, hyphens and underscores")
    return webhook_key(name)


def _arn(name: str) -> str:
    """A target's ARN counts by its name alone, so this one works at an API of any region and account."""
    return webhook_arn(Arns(REGION_DEFAULT, ACCOUNT_DEFAULT), name)
