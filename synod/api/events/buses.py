"""The calls about event buses. ``default`` always exists, and has a record only once it was changed."""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from cluster.records.events import DEFAULT_BUS, Bus, rules_prefix
from cluster.update import transact
from journal.client.transactions import Transaction
from journal.offers import prefix_range
from synod.api.aws import tags
from synod.api.aws.errors import invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.quotas import share_refusal
from synod.api.ecs.calls import Call
from synod.api.events import store
from synod.api.events.arns import NAME, bus_arn, bus_named
from synod.api.events.store import BUS_TABLE

BUSES_MAX = 100

_REFUSED = {
    "EventSourceName": "there are no partner sources",
    "KmsKeyIdentifier": "there is no KMS",
    "DeadLetterConfig": "give each target its own",
    "LogConfig": "`synod events` and `synod undelivered` show what a bus does",
}


def name_of(call: Call) -> str:
    return bus_named(call.get("Name") or call.get("ResourceARN"))


def _refuse_unsupported(call: Call) -> None:
    for name, reason in _REFUSED.items():
        value = call.get(name)
        if set(value.values()) - {None, "", "OFF", "NONE"} if isinstance(value, Mapping) else value:
            raise invalid(f"{name} is not supported: {reason}.")


@acts_on("Name Description Tags(Key Value)", refused=" ".join(_REFUSED))
async def create_event_bus(call: Call) -> Mapping[str, Any]:
    _refuse_unsupported(call)
    name, owner = call.get("Name"), call.api.teams.owner
    if not re.fullmatch(NAME, name):
        raise invalid("Name must be 1 to 64 letters, digits, dots, hyphens and underscores.")
    bus = Bus(description=call.get("Description", ""), created_at=call.now(), changed_at=call.now())

    async def create(transaction: Transaction) -> None:
        if name == DEFAULT_BUS or await BUS_TABLE.get(transaction, name):
            raise store.already_exists(f"Event bus {name}")
        others = (await BUS_TABLE.list(transaction)).keys() - {DEFAULT_BUS}
        if why := share_refusal(owner(name), map(owner, others), BUSES_MAX, "custom event buses"):
            raise store.too_many(why)
        await BUS_TABLE.create(transaction, name, tags.tagged(bus, call.params))

    await transact(call.api.journal, create, f"{call.operation} {name}")
    return {"EventBusArn": bus_arn(call.arns, name), "Description": bus.description or None}


@acts_on("Name Description", refused="KmsKeyIdentifier DeadLetterConfig LogConfig")
async def update_event_bus(call: Call) -> Mapping[str, Any]:
    _refuse_unsupported(call)
    await change(
        call,
        lambda bus: replace(bus, description=call.get("Description", bus.description), changed_at=call.now()),
    )
    return await describe_event_bus(call)


async def change(call: Call, decide: Callable[[Bus], Bus]) -> None:
    name = name_of(call)
    await BUS_TABLE.update(
        call.api.journal,
        name,
        lambda old: decide(store.existing_bus(name, old)),
        label=f"{call.operation} {name}",
    )


@acts_on("Name")
async def delete_event_bus(call: Call) -> None:
    if (name := name_of(call)) == DEFAULT_BUS:
        raise invalid(f"Cannot delete event bus {DEFAULT_BUS}.")

    async def delete(transaction: Transaction) -> None:
        if await transaction.scan(*prefix_range(rules_prefix(name))):
            raise invalid(f"Event bus {name} cannot be deleted since it has rules.")
        await BUS_TABLE.delete(transaction, name)

    await transact(call.api.journal, delete, f"{call.operation} {name}")


@acts_on("Name")
async def describe_event_bus(call: Call) -> Mapping[str, Any]:
    return _shown(call, name_of(call), await find(call))


async def find(call: Call) -> Bus:
    return store.existing_bus(name_of(call), await BUS_TABLE.get(call.api.journal, name_of(call)))


@acts_on("NamePrefix Limit NextToken")
async def list_event_buses(call: Call) -> Mapping[str, Any]:
    buses = {DEFAULT_BUS: Bus(), **await call.api.list(BUS_TABLE)}
    names, more = call.paginate(name for name in buses if name.startswith(call.get("NamePrefix", "")))
    return {"EventBuses": [_shown(call, name, buses[name]) for name in names], **more}


def _shown(call: Call, name: str, bus: Bus) -> dict[str, Any]:
    return {
        "Name": name,
        "Arn": bus_arn(call.arns, name),
        "Description": bus.description or None,
        "CreationTime": bus.created_at or None,
        "LastModifiedTime": bus.changed_at or None,
    }
