"""Mesos's resources and resource offers, from and to Synod's amounts. PURE.

Mesos counts to three decimals. Both directions round down, so tasks whose sum fits an offer in Mesos's
numbers also fit in Synod's.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from cluster.records import Claim
from cluster.records.common import RESOURCE_FIELD
from cluster.records.frameworks import DISK
from cluster.records.shares import Hold
from cluster.state import ClusterState, InstanceView
from journal.util.endpoints import host_port
from synod.api.mesos.wire import Json, Message, value_of

AGENT_PORT = 5051
PORTS_MAX = 200
"""Of one task or executor: each is an operation of the journal's offer."""
SCALAR_MAX = 10**12
GPU = "GPU"


class Held(NamedTuple):
    """A resource offer."""

    instance: str
    name: str
    hold: Hold

    @property
    def id(self) -> str:
        return f"{self.instance}.{self.name}"


def held(state: ClusterState, cluster: str, framework: str, offer_id: str) -> Held | None:
    """Return a framework's resource offer; None if it is gone, or another's."""
    instance, _, name = offer_id.partition(".")
    at = state.holds_on(cluster, instance).get(name)
    return Held(instance, name, at.record) if at and at.record.offered_to == framework else None


def claim_of(info: Message) -> Claim:
    """Return what the ``resources`` of a task or an executor claim. Raises ``Invalid``."""
    thousandths: Counter[str] = Counter()
    ports: set[int] = set()
    for resource in info.parts("resources"):
        name = resource.text("name")
        resource.refuse("reservation", "reservations", "disk", "shared", "provider_id")
        if name == "ports":
            for span in resource.part("ranges").parts("range"):
                ports.update(range(span.port("begin"), span.port("end") + 1)[: PORTS_MAX + 1])
                if len(ports) > PORTS_MAX:
                    raise resource.invalid("ranges", f"a task can have at most {PORTS_MAX} ports")
            continue
        if not name or not resource.has("scalar"):
            raise info.invalid("resources", f"expected a name and a scalar in {resource.path}")
        if (value := resource.part("scalar").number("value")) < 0:
            raise resource.invalid("scalar", "must not be negative")
        thousandths[name] += round(value * 1000)
        if thousandths[name] > SCALAR_MAX * 1000:
            raise resource.invalid("scalar", f"must be at most {SCALAR_MAX}")
    cpus, mem, gpus, _disk = (thousandths.pop(name, 0) for name in ("cpus", "mem", "gpus", "disk"))
    for name in +thousandths:
        raise info.invalid("resources", f"expected cpus, mem, gpus, disk or ports, got {name[:60]!r}")
    if gpus % 1000:
        raise info.invalid("resources", "gpus must be a whole number")
    named = {GPU: gpus // 1000} if gpus else {}
    return Claim(cpu=cpus * 1024 // 1000, memory=mem // 1000, ports=tuple(sorted(ports)), resources=named)


def disk_mib(info: Message) -> int | None:
    """Return the ``disk`` among resources that ``claim_of`` accepts. It is a limit, and claims no room."""
    disks = (each for each in info.parts("resources") if each.text("name") == "disk")
    return math.ceil(sum(each.part("scalar").number("value") for each in disks)) or None


def scalars(amounts: Mapping[str, int]) -> dict[str, float]:
    """Return amounts that have the keys of ``Claim.numbers`` under Mesos's names."""
    found = {"cpus": amounts.get("cpu", 0) * 1000 // 1024 / 1000, "mem": float(amounts.get("memory", 0))}
    for field in (field for field in amounts if field.startswith(RESOURCE_FIELD)):
        name = field.removeprefix(RESOURCE_FIELD)
        found.setdefault("gpus" if name == GPU else name, float(amounts[field]))
    return found


def ranges_of(ports: Iterable[int]) -> list[list[int]]:
    ranges: list[list[int]] = []
    for port in sorted(set(ports)):
        if ranges and ranges[-1][1] == port - 1:
            ranges[-1][1] = port
        else:
            ranges.append([port, port])
    return ranges


def disk_of(view: InstanceView) -> float:
    text = view.attributes.get(DISK, "")
    return float(text) if text.isascii() and text.isdigit() and len(text) < 16 else 0.0


def address_of(view: InstanceView) -> tuple[str, int]:
    """Return where an agent is reached."""
    host, port = "", AGENT_PORT
    with suppress(ValueError):
        host, port = host_port(view.record.logs)
    return view.record.address or host or view.record.host or view.id, port


def offer_of(view: InstanceView, offer: Held, framework: str, role: str, executors: Sequence[str]) -> Json:
    """Return Mesos's ``Offer``. Its hostname is the agent's address, because frameworks resolve it."""
    amounts = {**scalars(offer.hold.amounts), "disk": disk_of(view)}
    resources: list[Json] = [
        {"name": name, "type": "SCALAR", "scalar": {"value": value}}
        for name, value in amounts.items()
        if value
    ]
    if spans := [{"begin": first, "end": last} for first, last in offer.hold.port_ranges]:
        resources.append({"name": "ports", "type": "RANGES", "ranges": {"range": spans}})
    host, port = address_of(view)
    return {
        "id": value_of(offer.id),
        "framework_id": value_of(framework),
        "agent_id": value_of(view.id),
        "hostname": host,
        "url": {
            "scheme": "http",
            "address": {"hostname": host, "ip": host, "port": port},
            "path": "/slave(1)",
        },
        "allocation_info": {"role": role},
        "resources": [{**each, "role": "*", "allocation_info": {"role": role}} for each in resources],
        "attributes": [
            {"name": name, "type": "TEXT", "text": {"value": value}}
            for name, value in attributes_of(view).items()
        ],
        "executor_ids": [value_of(executor) for executor in executors],
    }


def attributes_of(view: InstanceView) -> dict[str, str]:
    """Return an instance's attributes, without those that only say what its agent can do."""
    hidden = ("synod.", "ecs.capability.", "com.amazonaws.ecs.capability.")
    return {name: value for name, value in sorted(view.attributes.items()) if not name.startswith(hidden)}
