"""Which host ports count as dynamic. ``enclosed/private_ports.py`` has the packets."""

import pytest

from agent.decide.private_ports import dynamic_bindings, dynamic_ports
from cluster.records import (
    ContainerDefinition,
    NetworkBinding,
    NetworkMode,
    PortMapping,
    Protocol,
    TaskDefinition,
)
from cluster.records.container_options import OPTIONS_LABEL

MAIN = ContainerDefinition(
    name="main",
    port_mappings=(
        PortMapping(container_port=80),
        PortMapping(container_port=81, host_port=8081),
        PortMapping(container_port=82),
        PortMapping(container_port_range="90-91", protocol=Protocol.UDP),
    ),
    docker_labels={OPTIONS_LABEL: '{"hostAddresses": {"0:82/tcp": ["0.0.0.0"]}}'},
)


@pytest.mark.parametrize(
    ("mode", "expected"),
    [(NetworkMode.BRIDGE, {("tcp", 40000), ("udp", 41000), ("udp", 41001)}), (NetworkMode.HOST, set())],
)
def test_a_port_is_private_unless_its_number_or_address_is_named(mode: NetworkMode, expected: set) -> None:
    definition = TaskDefinition(family="web", revision=1, network_mode=mode, container_definitions=(MAIN,))
    bindings = (
        *(NetworkBinding(container_port=a, host_port=b) for a, b in ((80, 40000), (81, 8081), (82, 40002))),
        NetworkBinding(container_port_range="90-91", host_port_range="41000-41001", protocol=Protocol.UDP),
    )
    assert dynamic_ports(definition, MAIN, bindings) == expected


def test_the_same_holds_in_a_create_call() -> None:
    published = {
        "80/tcp": [{"HostPort": ""}],
        "81/tcp": [{"HostPort": "8081"}],
        "82/tcp": [{"HostIp": "0.0.0.0", "HostPort": "40002"}],
        "90/udp": [{"HostPort": "41000"}],
    }
    dynamic = dynamic_bindings({"HostConfig": {"PortBindings": published}}, MAIN)
    assert list(dynamic) == [("tcp", {"HostPort": ""}), ("udp", {"HostPort": "41000"})]
