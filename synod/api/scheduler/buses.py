"""An event bus as a schedule's target."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.records.events import Entry
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Call
from synod.api.events.arns import bus_in
from synod.api.events.publishing import entry_of
from synod.api.events.store import require_bus

PARAMETERS = "EventBridgeParameters"


async def require(call: Call[Arns]) -> None:
    """Raise ``ApiError`` if the call's target is a bus that does not exist."""
    if bus := bus_in(call.get("Target")["Arn"]):
        try:
            await require_bus(call.api.journal, bus)
        except ApiError as error:
            raise invalid(f"Target: {error.message}") from None


def event_of(call: Call[Arns], target: Mapping[str, Any], schedule_arn: str) -> Entry | None:
    """Return what to put if the target is a bus. Raises ``ApiError``."""
    if not bus_in(target["Arn"]):
        return None
    if not target.get(PARAMETERS):
        raise invalid(f"Target.{PARAMETERS} is required for an event bus.")
    given = {"EventBusName": target["Arn"], "Detail": target["Input"] or "{}", "Resources": [schedule_arn]}
    try:
        return replace(entry_of(call, {**target[PARAMETERS], **given}), id="", time=0.0)
    except ApiError as error:
        raise invalid(f"Target.Input and {PARAMETERS} are not a valid event: {error.message}") from None
