"""PutEvents and TestEventPattern."""

from collections.abc import Mapping
from functools import partial
from typing import Any

import trio

from cluster.keys import uuid_of
from cluster.records.events import DEFAULT_BUS, PUBLISHED, PUBLISHED_TO, Entry, Published
from journal.offers import Offer, Put
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.core import calls
from synod.api.ecs.calls import Call
from synod.api.events import documents, store
from synod.api.events.arns import bus_named
from synod.api.events.patterns import Fields
from synod.api.events.rules import pattern_of
from synod.api.stream.derive import is_reserved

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
    by_key: dict[bytes, list[Entry]] = {}
    results = []
    for given in call.get("Entries"):
        try:
            entry = entry_of(call, given)
            await store.require_bus(call.api.journal, entry.bus)
        except ApiError as error:
            results.append({"ErrorCode": error.code, "ErrorMessage": error.message})
        else:
            by_key.setdefault(PUBLISHED if entry.bus == DEFAULT_BUS else PUBLISHED_TO, []).append(entry)
            results.append({"EventId": entry.id})
    if by_key:
        puts = tuple(Put(key, Published(entries=tuple(entries)).pack()) for key, entries in by_key.items())
        await call.api.journal.offer(Offer(puts, label="PutEvents"))
    return {"FailedEntryCount": sum("ErrorCode" in result for result in results), "Entries": results}


def entry_of(call: calls.Call[Any], given: Mapping[str, Any]) -> Entry:
    """Return the event of one of PutEvents' entries. Raises ``ApiError``."""
    for name in ("Source", "DetailType", "Detail"):
        if not given.get(name):
            raise ApiError(
                "InvalidArgument", f"Parameter {name} is not valid. Reason: {name} is a required argument."
            )
    if is_reserved(given["Source"]):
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
        bus=bus_named(given.get("EventBusName")),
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
