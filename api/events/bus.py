"""Custom events, the one event bus, and webhooks as API destinations."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import trio

from api.aws.errors import ApiError, invalid, translate, unsupported
from api.aws.parameters import acts_on
from api.ecs.calls import Call
from api.events import documents, store
from api.events.arns import bus_arn, webhook_arn
from api.events.patterns import Fields
from api.events.rules import pattern_of
from api.stream.jobs import SOURCE as JOBS_SOURCE
from api.stream.pools import SOURCE as POOLS_SOURCE
from cluster.keys import uuid_of
from cluster.records.events import PUBLISHED, Entry, Published, Webhook

EVENT_BYTES_MAX = 32 * 1024
"""Of an event of one's own. It is matched against every rule, and copied into the journal for each target."""
DETAIL_DEPTH_MAX = 30
DETAIL_VALUES_MAX = 1_000
"""Each may meet every test of a pattern."""


@acts_on(
    "Entries(Time Source Resources DetailType Detail EventBusName)",
    ignored={"Entries.TraceHeader": "there is no X-Ray", "EndpointId": "there is one region"},
)
async def put_events(call: Call) -> Mapping[str, Any]:
    entries, results = [], []
    for given in call.get("Entries"):
        try:
            entries.append(_entry(call, given))
            results.append({"EventId": entries[-1].id})
        except ApiError as error:
            results.append({"ErrorCode": error.code, "ErrorMessage": error.message})
    if entries:
        await call.api.journal.put(PUBLISHED, Published(entries=tuple(entries)).pack(), label="PutEvents")
    return {"FailedEntryCount": len(results) - len(entries), "Entries": results}


def _entry(call: Call, given: Mapping[str, Any]) -> Entry:
    store.check_bus(given.get("EventBusName"))
    for name in ("Source", "DetailType", "Detail"):
        if not given.get(name):
            raise ApiError(
                "InvalidArgument", f"Parameter {name} is not valid. Reason: {name} is a required argument."
            )
    if given["Source"].startswith("aws.") or given["Source"] in (JOBS_SOURCE, POOLS_SOURCE):
        raise ApiError("NotAuthorizedForSourceException", "Not authorized for the source.")
    resources = tuple(given.get("Resources") or ())
    if len(resources) > DETAIL_VALUES_MAX:
        raise invalid(f"Resources can have at most {DETAIL_VALUES_MAX} items.")
    detail = documents.dump(_object(_check_size(given["Detail"]), "Detail", "MalformedDetail"))
    _check_size(documents.dump([given["Source"], given["DetailType"], *resources]) + detail)
    return Entry(
        id=uuid_of(call.new_id()),
        source=given["Source"],
        detail_type=given["DetailType"],
        time=float(call.now() if given.get("Time") is None else given["Time"]),
        resources=resources,
        detail=detail,
    )


def _check_size(text: str) -> str:
    if len(text.encode()) > EVENT_BYTES_MAX:
        raise invalid(f"An event can have at most {EVENT_BYTES_MAX} bytes.")
    return text


def _object(text: str, name: str, code: str) -> dict[str, Any]:
    with translate(ValueError, partial(ApiError, code), name + " is malformed: {}"):
        document = documents.load(text, DETAIL_DEPTH_MAX, DETAIL_VALUES_MAX)
    if not isinstance(document, dict):
        raise ApiError(code, f"{name} is malformed: expected a JSON object.")
    return document


@acts_on("EventPattern Event")
async def test_event_pattern(call: Call) -> Mapping[str, Any]:
    event = _object(_check_size(call.get("Event")), "Event", "ValidationException")
    matching = pattern_of(call).matching(Fields(event))
    while True:
        try:
            next(matching)
        except StopIteration as end:
            return {"Result": end.value}
        await trio.lowlevel.checkpoint()


@acts_on("Name")
async def describe_event_bus(call: Call) -> Mapping[str, Any]:
    store.check_bus(call.get("Name"))
    return {"Name": store.BUS, "Arn": bus_arn(call.arns)}


@acts_on("NamePrefix Limit NextToken")
async def list_event_buses(call: Call) -> Mapping[str, Any]:
    names, more = call.paginate([store.BUS] if store.BUS.startswith(call.get("NamePrefix", "")) else [])
    return {"EventBuses": [await describe_event_bus(call) for _ in names], **more}


def _destination(call: Call, name: str, webhook: Webhook) -> dict[str, Any]:
    return {
        "Name": name,
        "ApiDestinationArn": webhook_arn(call.arns, name),
        "ApiDestinationState": "ACTIVE",
        "InvocationEndpoint": webhook.origin,
        "HttpMethod": "POST",
        "CreationTime": webhook.created_at,
    }


@acts_on("NamePrefix ConnectionArn Limit NextToken")
async def list_api_destinations(call: Call) -> Mapping[str, Any]:
    webhooks = await call.api.list(store.WEBHOOK_TABLE, call.get("NamePrefix", ""))
    names, more = call.paginate(() if call.get("ConnectionArn") else webhooks)  # none has a connection
    return {"ApiDestinations": [_destination(call, name, webhooks[name]) for name in names], **more}


@acts_on("Name")
async def describe_api_destination(call: Call) -> Mapping[str, Any]:
    webhook = await store.WEBHOOK_TABLE.get(call.api.journal, call.get("Name"))
    if webhook is None:
        raise store.not_found(f"An api-destination '{call.get('Name')}' does not exist.")
    return _destination(call, call.get("Name"), webhook)


@acts_on(
    refused="Name Description ConnectionArn InvocationEndpoint HttpMethod InvocationRateLimitPerSecond"
    " AuthorizationType AuthParameters InvocationConnectivityParameters KmsKeyIdentifier",
    serves="CreateApiDestination CreateConnection",
)
async def for_operators(call: Call) -> Mapping[str, Any]:
    raise unsupported(
        f"{call.operation} is not supported here. Only an operator can add an API destination:"
        " `synod webhook add NAME URL`."
    )
