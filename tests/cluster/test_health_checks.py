"""Which health checks a definition may have, and what they demand of an agent."""

from typing import Any

import pytest

from cluster.codec import RecordInvalid
from cluster.fit.demands import MESOS_SANDBOXES, PROBES, demands_of
from cluster.records import TaskDefinition

MAPPINGS = [
    {"containerPort": 53, "protocol": "udp", "name": "dns"},
    {"containerPort": 80},
    {"name": "picked"},
    {"containerPortRange": "8000-8002", "name": "many"},
]


def defined(*command: str, mesos: bool = False, **times: int) -> TaskDefinition:
    check = {"command": [*command], **times}
    container = {"name": "main", "image": "web", "portMappings": MAPPINGS, "healthCheck": check}
    more: dict[str, Any] = {"mesosSandbox": {}} if mesos else {}
    return TaskDefinition.from_map(
        {"family": "f", "revision": 1, "containerDefinitions": [container], **more}
    )


@pytest.mark.parametrize(("port", "found"), [("80", (1, 80)), ("picked", (2, 0)), ("8001", (3, 8001))])
def test_a_probe_names_a_port_mapping(port: str, found: tuple[int, int]) -> None:
    definition = defined("HTTP", port, "/up?deep=1", interval=1, startPeriod=900)
    assert definition.container_definitions[0].probed() == found
    assert demands_of(definition)[1:] == (PROBES,)


@pytest.mark.parametrize(
    ("command", "why"),
    [
        *(
            (("TCP", port), "no TCP port mapping")
            for port in ("22", "53", "dns", "many", "", "0", "9" * 5000)
        ),
        (("TCP", "example.org:80"), "no TCP port mapping"),
        (("TCP", "80", "/"), r"must be \[TCP, PORT\]"),
        (("HTTPS", "80"), r"must be \[HTTPS, PORT, PATH\]"),
        *(
            (("HTTP", "80", path), "must begin with /")
            for path in ("up", "http://example.org/", "/a b", "/\r\nHost: x", "/\n", "/é", "/" * 1025)
        ),
    ],
)
def test_a_probe_of_anything_else_is_refused(command: tuple[str, ...], why: str) -> None:
    with pytest.raises(RecordInvalid, match=why):
        defined(*command)


def test_a_command_keeps_the_ranges_of_ecs_unless_it_is_of_mesos() -> None:
    assert demands_of(defined("CMD", "true"))[1:] == ()
    assert demands_of(defined("CMD", "true", mesos=True))[1:] == (MESOS_SANDBOXES,)
    assert demands_of(defined("CMD", "true", mesos=True, interval=1))[1:] == (MESOS_SANDBOXES, PROBES)
    with pytest.raises(RecordInvalid, match="interval 1 is outside 5 to 300"):
        defined("CMD", "true", interval=1)
    with pytest.raises(RecordInvalid, match="interval 0 is outside 1 to 86400"):
        defined("TCP", "80", interval=0)
