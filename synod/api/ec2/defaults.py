"""The zones, and the default VPC's resources, as they follow from the registered agents. PURE."""

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property, lru_cache
from ipaddress import IPv4Network
from itertools import product

from agent.decide.subnets import OF_AUTO, UNTOLD, parse_subnet
from cluster.records import InstanceStatus, vpcs
from cluster.records.vpcs import (
    InternetGateway,
    NetworkAcl,
    NetworkResource,
    RouteTable,
    Subnet,
    Vpc,
    derived_id,
)
from cluster.state import ClusterState, InstanceView
from synod.api.ecs.present import ZONE

LOCAL_ZONE = "local"
"""Of an agent that was given none."""
ZONES_LISTED_MIN = 3
"""Configurations index up to three zones without asking how many there are."""
_LETTERS = "abcdef"


def default_acl(vpc: Vpc) -> NetworkAcl:
    return NetworkAcl(id=derived_id("acl", vpc.id), team=vpc.team, vpc_id=vpc.id)


def main_table(vpc_id: str, team: str = "", gateway_id: str = "") -> RouteTable:
    return RouteTable(id=vpcs.derived_id("rtb", vpc_id), team=team, vpc_id=vpc_id, gateway_id=gateway_id)


@lru_cache(maxsize=1_024)
def default_subnet(zone: str) -> Subnet:
    public = {"MapPublicIpOnLaunch": True}
    return Subnet(id=vpcs.derived_id("subnet", zone), vpc_id=vpcs.DEFAULT_VPC, zone=zone, attributes=public)


DEFAULT_GATEWAY = InternetGateway(id=vpcs.derived_id("igw", vpcs.DEFAULT_VPC), vpc_id=vpcs.DEFAULT_VPC)
BUILT_IN: tuple[NetworkResource, ...] = (
    Vpc(id=vpcs.DEFAULT_VPC, attributes={"EnableDnsSupport": True, "EnableDnsHostnames": True}),
    DEFAULT_GATEWAY,
    vpcs.DEFAULT_GROUP,
    main_table(vpcs.DEFAULT_VPC, gateway_id=DEFAULT_GATEWAY.id),
)


class Zones:
    """The machines of all clusters, by zone."""

    def __init__(self, state: ClusterState, region: str, others: Iterable[str] = ()) -> None:
        """``others``: regions whose zones are not listed, but which another caller may have been shown."""
        regional = [region + letter for letter in _LETTERS]
        self.machines: dict[str, list[InstanceView]] = {zone: [] for zone in (LOCAL_ZONE, *regional)}
        """Every zone that a call may name, with or without machines."""
        for cluster in state.cluster_names():
            for view in state.instances(cluster):
                machines = self.machines.setdefault(view.attributes.get(ZONE) or LOCAL_ZONE, [])
                if view.status is not InstanceStatus.INACTIVE:
                    machines.append(view)
        for other, letter in product(others, _LETTERS):
            self.machines.setdefault(other + letter, [])
        real = [zone for zone, machines in self.machines.items() if machines] or [LOCAL_ZONE]
        padded = list(dict.fromkeys((*real, *regional)))
        self.listed = sorted(padded[: max(len(real), ZONES_LISTED_MIN)])

    @cached_property
    def blocks(self) -> list[str]:
        """The default VPC's CIDR blocks; the first holds the most machines."""
        return covering(_range(view) for it in self.machines.values() for view in it) or [str(UNTOLD.within)]

    def block_of(self, zone: str) -> str:
        """What is launched in a zone without machines gets an address elsewhere in the VPC."""
        return (covering(map(_range, self.machines.get(zone, ()))) or self.blocks)[0]


def covering(ranges: Iterable[IPv4Network]) -> list[str]:
    """Return the smallest blocks that hold these ranges, the fullest first.

    There is one for each /8: a single block around 10.0.0.0 and 192.168.0.0 would be the whole internet,
    and people put these blocks in rules.
    """
    by_octet = defaultdict(list)
    for each in sorted(ranges):
        by_octet[each.network_address.packed[0]].append(each)
    blocks = []
    for block, *others in sorted(by_octet.values(), key=len, reverse=True):
        for other in others:
            while not other.subnet_of(block):
                block = block.supernet()
        blocks.append(str(block))
    return blocks


def _range(view: InstanceView) -> IPv4Network:
    """Of a subnet from a pool it is the whole pool, so that the next machine changes no block."""
    try:
        subnet = parse_subnet(view.record.task_subnet)
    except ValueError:
        return UNTOLD.within
    is_auto = subnet.prefixlen == OF_AUTO.bits and subnet.subnet_of(OF_AUTO.within)
    return OF_AUTO.within if is_auto else subnet
