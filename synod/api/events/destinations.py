"""The calls about API destinations. They also show the webhooks that operators added."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster.arn import name_in
from cluster.keys import uuid_of
from cluster.records.events import REQUESTS_PER_S_MAX, Destination, Webhook, webhook_key
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.events import addresses, receivers, store
from synod.api.events.arns import connection_arn, webhook_arn
from synod.api.events.retries import Undelivered
from synod.api.events.sealed import CONNECTION, DESTINATION

METHODS = ("POST", "PUT", "PATCH")
"""Those whose requests have a body for the event."""


@acts_on(
    "Name Description ConnectionArn InvocationEndpoint HttpMethod InvocationRateLimitPerSecond",
    serves="CreateApiDestination UpdateApiDestination",
)
async def put_api_destination(call: Call) -> Mapping[str, Any]:
    await _refuse_webhook(call)
    new = Destination(id=uuid_of(call.new_id()), created_at=call.now())
    destination = await DESTINATION.write(
        call, new if call.operation == "CreateApiDestination" else None, partial(_changed, call)
    )
    return await _shown(call, call.get("Name"), destination)


async def _refuse_webhook(call: Call) -> None:
    journal, name = call.api.journal, call.get("Name")
    if await journal.get(webhook_key(name)) and not await journal.get(DESTINATION.table.key(name)):
        raise invalid(f"{name} is a webhook, which only an operator can change: see `synod webhook`.")


async def _changed(call: Call, old: Destination, old_url: str) -> tuple[Destination, str]:
    if (method := call.get("HttpMethod", old.method)) not in METHODS:
        raise invalid(f"HttpMethod {method} is not supported: expected one of {', '.join(METHODS)}.")
    if (rate := call.get("InvocationRateLimitPerSecond", old.requests_per_s)) > REQUESTS_PER_S_MAX:
        raise invalid(f"InvocationRateLimitPerSecond can be at most {REQUESTS_PER_S_MAX}.")
    url, connection = call.get("InvocationEndpoint", old_url), _connection_of(call)
    with translate(ValueError, invalid, "InvocationEndpoint: {}."):
        origin = addresses.origin_of(url)
    with translate(Undelivered, invalid, "InvocationEndpoint: {}."):
        await receivers.networks_for(call.api, url)
    if connection and not await _exists(call, connection):
        raise CONNECTION.not_found(connection)
    new = replace(
        old,
        origin=origin,
        connection=connection or old.connection,
        method=method,
        requests_per_s=rate,
        description=call.get("Description", old.description),
        changed_at=call.now(),
    )
    return new, url


def _connection_of(call: Call) -> str:
    arn: str = call.get("ConnectionArn", "")
    return name_in(arn, "events", "connection/") or arn


async def _exists(call: Call, connection: str) -> bool:
    name, _, identifier = connection.partition("/")
    record = await CONNECTION.table.get(call.api.journal, name)
    return record is not None and record.id == identifier


@acts_on("Name")
async def delete_api_destination(call: Call) -> None:
    await _refuse_webhook(call)
    await DESTINATION.delete(call)


@acts_on("Name")
async def describe_api_destination(call: Call) -> Mapping[str, Any]:
    """A URL's path may be a password, so only those who may set it see it."""
    journal, name = call.api.journal, call.get("Name")
    if call.who.may(Need("*")) and (opened := await DESTINATION.open(journal, name)):
        return {**await _shown(call, name, opened[0]), "InvocationEndpoint": opened[1]}
    record = await DESTINATION.table.get(journal, name) or await store.WEBHOOK_TABLE.get(journal, name)
    if record is None:
        raise store.not_found(f"An api-destination '{name}' does not exist.")
    return await _shown(call, name, record)


@acts_on("NamePrefix ConnectionArn Limit NextToken")
async def list_api_destinations(call: Call) -> Mapping[str, Any]:
    prefix, connection = call.get("NamePrefix", ""), _connection_of(call)
    destinations = await call.api.list(DESTINATION.table, prefix)
    webhooks = {} if connection else await call.api.list(store.WEBHOOK_TABLE, prefix)
    records: dict[str, Destination | Webhook] = {
        **webhooks,
        **{name: it for name, it in destinations.items() if connection in ("", it.connection)},
    }
    names, more = call.paginate(records)
    return {"ApiDestinations": [await _shown(call, name, records[name]) for name in names], **more}


async def _shown(call: Call, name: str, record: Destination | Webhook) -> dict[str, Any]:
    common = {"Name": name, "InvocationEndpoint": record.origin, "CreationTime": record.created_at}
    if isinstance(record, Webhook):
        arn = webhook_arn(call.arns, name)
        return {**common, "ApiDestinationArn": arn, "ApiDestinationState": "ACTIVE", "HttpMethod": "POST"}
    return {
        **common,
        "ApiDestinationArn": webhook_arn(call.arns, f"{name}/{record.id}"),
        "ApiDestinationState": "ACTIVE" if await _exists(call, record.connection) else "INACTIVE",
        "ConnectionArn": connection_arn(call.arns, record.connection),
        "Description": record.description or None,
        "HttpMethod": record.method,
        "InvocationRateLimitPerSecond": record.requests_per_s,
        "LastModifiedTime": record.changed_at,
    }
