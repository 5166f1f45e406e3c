"""Which rules of a firewall an agent reports, and whether it still takes tasks."""

from ipaddress import IPv4Network

import pytest

from agent.decide.firewall import Block, blocks, complaints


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


def judged(hook, *rules, bridges=("sytn*", "docker0")):
    """Return the complaints about a chain that drops by default."""
    table = {"family": "inet", "table": "filter"}
    listing = [{"chain": table | {"name": hook, "hook": hook, "policy": "drop"}}]
    listing += [{"rule": table | {"chain": hook, "expr": [*rule, {"accept": None}]}} for rule in rules]
    subnet = IPv4Network("10.170.95.0/24")
    found = [(bridge, block) for bridge in bridges for block in blocks({"nftables": listing}, bridge, subnet)]
    return complaints(found, bridges)


def test_one_blocked_bridge_is_a_warning_and_all_make_an_agent_not_ready():
    own = [{"match": {"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "sytn*"}}]
    trouble, warning = judged("input", own)
    assert not trouble and "docker0" in warning
    assert "DNS server" in judged("input")[0]
    assert judged("input", own, bridges=("sytn*",)) == ("", "")


def test_blocked_forwarding_is_a_warning():
    trouble, warning = judged("forward")
    assert not trouble and "cannot reach other machines" in warning


def test_what_is_not_understood_may_match():
    many = {"set": [f"192.0.{number // 256}.{number % 256}" for number in range(1_000)]}
    source = {"payload": {"protocol": "ip", "field": "saddr"}}
    for statement in ("flow add @f", {"match": {"op": "==", "left": source, "right": many}}):
        assert judged("input", [statement]) == ("", "")
