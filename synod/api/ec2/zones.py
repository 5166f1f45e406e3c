"""Zones and the region. A zone's id is its name."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from synod.api.aws.errors import ApiError, invalid, shortened
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.listings import chosen, listing
from synod.api.ec2.network import Answer, Network

_ZONE_FILTERS = {
    "zone-name": "ZoneName",
    "zone-id": "ZoneId",
    "zone-type": "ZoneType",
    "state": "State",
    "region-name": "GroupName",
    "group-name": "GroupName",
    "network-border-group": "NetworkBorderGroup",
    "opt-in-status": "OptInStatus",
    "message": "Messages.Message",
}
_REGION_FILTERS = {"region-name": "RegionName", "endpoint": "Endpoint", "opt-in-status": "OptInStatus"}
_EMPTY = "This zone has no machines. Tasks that are launched in its subnets run in other zones."


@acts_on(
    "ZoneNames ZoneIds Filters(Name Values) DryRun", ignored={"AllAvailabilityZones": "none needs opting in"}
)
async def describe_availability_zones(call: Call[Any]) -> Answer:
    zones = Network(call).zones

    def show(zone: str) -> Answer:
        return {
            **dict.fromkeys(("ZoneName", "ZoneId"), zone),
            **dict.fromkeys(("GroupName", "NetworkBorderGroup"), call.arns.region),
            # Terraform's provider cuts this off the zone's name, and crashes if the name is shorter.
            "RegionName": call.arns.region if zone.startswith(call.arns.region) else "",
            "ZoneType": "availability-zone",
            "State": "available",
            "OptInStatus": "opt-in-not-required",
            "Messages": [] if zones.machines[zone] else [{"Message": _EMPTY}],
        }

    named = [*call.get("ZoneNames", []), *call.get("ZoneIds", [])]
    shown = {*zones.listed, *named, *filter_values(call)} & zones.machines.keys()
    found = chosen({zone: zone for zone in shown}, named, partial(missing_zone, zones.listed))
    return listing(call, "AvailabilityZones", found, show, _ZONE_FILTERS)


@acts_on("RegionNames Filters(Name Values) DryRun", ignored={"AllRegions": "none needs opting in"})
async def describe_regions(call: Call[Any]) -> Answer:
    """The cluster answers under any region's name."""
    regions = {name: name for name in call.get("RegionNames") or [call.arns.region] if name}
    common = {"Endpoint": call.here, "OptInStatus": "opt-in-not-required"}
    return listing(call, "Regions", regions, lambda name: {"RegionName": name, **common}, _REGION_FILTERS)


def filter_values(call: Call[Any]) -> set[str]:
    """An empty zone that is not listed, and its default subnet, are found by a filter that names them."""
    return {value for each in call.get("Filters", []) for value in each.get("Values", [])}


def missing_zone(listed: Sequence[str], name: str) -> ApiError:
    return invalid(f"There is no zone '{shortened(name)}'; the zones are {shortened(', '.join(listed))}.")
