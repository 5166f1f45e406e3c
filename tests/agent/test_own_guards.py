"""The rules that keep projects apart are the agent's own, and no firewall to warn of."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from agent.decide.firewall import Block, blocks


@pytest.mark.parametrize(
    ("guard", "expected"),
    [("sytnae3d5-net", set()), ("other", {Block("ip", "mangle", "FORWARD", "forward")})],
)
def test_only_the_drops_of_other_programs_are_reported(guard: str, expected: set[Block]) -> None:
    table = {"family": "ip", "table": "mangle"}
    to_project = {"match": {"op": "==", "left": {"meta": {"key": "oifname"}}, "right": "sytnae3d5b*"}}
    listing = [
        {"chain": table | {"name": "FORWARD", "hook": "forward", "policy": "accept"}},
        {"rule": table | {"chain": "FORWARD", "expr": [{"jump": {"target": guard}}]}},
        {"rule": table | {"chain": guard, "expr": [to_project, {"drop": None}]}},
    ]
    found = blocks({"nftables": listing}, "sytnae3d5baa97f", IPv4Network("10.170.95.192/26"), uplink="eth0")
    assert found == expected
