"""Follows a packet through the chains of ``nft -j list ruleset``. PURE.

Part of the packet may be unknown, and a rule may match on something that is not understood here. Such a rule
"may" match. It is not followed, but what it could accept is noted: so a verdict is certain, or says so.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv4Network
from typing import Any, NamedTuple

from journal.util.lazy import dataclass

JUMPS_MAX = 16
"""The kernel's limit too."""
ELEMENTS_MAX = 256
"""A larger set, such as a blocklist, "may" match: reading it for each packet would take seconds."""
_VERDICTS = ("accept", "queue", "drop", "reject", "return", "jump", "goto")
_PROTOCOLS = {6: "tcp", 17: "udp"}
_ABSENT = sentinel("_ABSENT")
"""The value of a field of a header that the packet does not have."""

Maybe = bool | None
Statements = list[Mapping[str, Any] | str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """The first of an IPv4 connection. None: unknown. An address is any of a network's."""

    from_link: str | None = None
    to_link: str | None = None
    source: IPv4Network | None = None
    destination: IPv4Network | None = None
    protocol: str = "tcp"
    port: int | None = None
    is_translated: bool = False


class Chain(NamedTuple):
    family: str
    table: str
    name: str


class Outcome(NamedTuple):
    verdict: str = ""
    """Of the rules that surely match: "accept", "drop", or "" if the packet goes on."""
    may_accept: bool = False


class Ruleset:
    def __init__(self, listing: Any, without: tuple[str, ...] = ()) -> None:
        """Chains whose names begin with one of ``without`` count as empty."""
        self._base = [chain for chain in _objects(listing, "chain") if "hook" in chain]
        self._rules: dict[Chain, list[Statements]] = {}
        for rule in _objects(listing, "rule"):
            chain = Chain(rule["family"], rule["table"], rule["chain"])
            if not chain.name.startswith(without):
                self._rules.setdefault(chain, []).append(rule.get("expr", []))
        self._sets = {
            (each["family"], each["table"], "@" + each["name"]): each.get("elem", [])
            for each in (*_objects(listing, "set"), *_objects(listing, "map"))
        }

    def drops(self, hook: str, packet: Packet) -> Iterator[tuple[Chain, bool]]:
        """Yield the base chains that drop a packet, each with whether that is certain."""
        for base in self._base:
            if base["hook"] == hook and base["family"] in ("ip", "inet"):
                chain = Chain(base["family"], base["table"], base["name"])
                outcome = _Walk(self._rules, self._sets, chain, packet).through(chain.name, 0)
                if (outcome.verdict or base.get("policy")) == "drop":
                    yield chain, not outcome.may_accept


@dataclass(frozen=True, slots=True)
class _Walk:
    rules: Mapping[Chain, list[Statements]]
    sets: Mapping[tuple[str, str, str], Any]
    base: Chain
    packet: Packet

    def through(self, name: str, depth: int) -> Outcome:
        if depth > JUMPS_MAX:
            return Outcome(may_accept=True)
        may_accept = False
        for statements in self.rules.get(self.base._replace(name=name), ()):
            for matches, kind, argument in self._verdicts(statements):
                outcome = Outcome({"accept": "accept", "queue": "accept", "return": ""}.get(kind, "drop"))
                if kind in ("jump", "goto"):
                    outcome = self.through(argument["target"], depth + 1)
                leaves_chain = kind != "jump" or outcome.verdict
                may_accept |= outcome.may_accept
                if matches and leaves_chain:
                    return Outcome(outcome.verdict, may_accept)
                if leaves_chain and outcome.verdict != "drop":  # also by escaping a later drop
                    may_accept = True
        return Outcome("", may_accept)

    def _verdicts(self, statements: Statements) -> Iterator[tuple[Maybe, str, Any]]:
        """Yield the verdicts of a rule that may apply: a map has several."""
        matches: Maybe = True
        # nft prints a statement that has no JSON form as text.
        known: Iterable[Mapping[str, Any]] = (
            each if isinstance(each, Mapping) else {"xt": each} for each in statements
        )
        for kind, argument in (item for statement in known for item in statement.items()):
            if kind == "match":
                matches = _all((matches, self._match(argument)))
            elif kind in ("limit", "quota", "meter", "ct count", "xt"):
                matches = None
            elif kind == "vmap":
                for key, verdict in self._elements(argument["data"]):
                    if (applies := _all((matches, self._is(argument["key"], key)))) is not False:
                        action, target = next(iter(verdict.items()))
                        yield applies, action, target
            elif kind in _VERDICTS:
                yield matches, kind, argument
            if matches is False:
                return

    def _match(self, match: Mapping[str, Any]) -> Maybe:
        if self._value(match["left"]) is _ABSENT:
            return False
        result = self._is(match["left"], match["right"])
        if result is None or match["op"] not in ("==", "in", "!="):
            return None
        return not result if match["op"] == "!=" else result

    def _elements(self, operand: Any) -> list[Any]:
        if isinstance(operand, str) and operand.startswith("@"):
            operand = self.sets.get((self.base.family, self.base.table, operand), [])
        if isinstance(operand, dict) and "set" in operand:
            operand = operand["set"]
        return operand if isinstance(operand, list) else [operand]

    def _is(self, field: Any, operand: Any) -> Maybe:
        value = self._value(field)
        if value is _ABSENT:
            return False
        if len(elements := self._elements(operand)) > ELEMENTS_MAX:
            return None
        results = {None if value is None else _equals(value, each) for each in elements}
        return True if True in results else None if None in results else False

    def _value(self, field: Any) -> object:
        packet = self.packet
        match field:
            case {"meta": {"key": "iifname" | "iif"}}:
                return packet.from_link
            case {"meta": {"key": "oifname" | "oif"}}:
                return packet.to_link
            case {"meta": {"key": "nfproto"}}:
                return "ipv4"
            case {"meta": {"key": "l4proto"}} | {"payload": {"protocol": "ip", "field": "protocol"}}:
                return packet.protocol
            case {"ct": {"key": "state"}}:
                return "new"
            case {"ct": {"key": "status"}}:
                return "dnat" if packet.is_translated else ""
            case {"payload": {"protocol": "ip", "field": name}}:
                return {"saddr": packet.source, "daddr": packet.destination}.get(name)
            case {"payload": {"protocol": protocol, "field": name}} if protocol in ("th", packet.protocol):
                return packet.port if name == "dport" else None
            case {"payload": {"protocol": protocol}} if protocol != "ether":
                return _ABSENT
        return None


def _equals(value: object, operand: Any) -> Maybe:
    match value, operand:
        case _, {"elem": {"val": inner}}:
            return _equals(value, inner)
        case str(), str():
            return fnmatchcase(value, operand)
        case str(), int():
            return _PROTOCOLS.get(operand) == value
        case int(), int():
            return value == operand
        case int(), {"range": [int() as first, int() as last]}:
            return first <= value <= last
        case IPv4Network(), _ if bounds := _addresses(operand):
            if bounds[0] <= value[0] and value[-1] <= bounds[1]:
                return True
            return None if bounds[0] <= value[-1] and value[0] <= bounds[1] else False
    return None


def _addresses(operand: Any) -> tuple[IPv4Address, IPv4Address] | None:
    with suppress(ValueError):
        match operand:
            case str():
                return IPv4Address(operand), IPv4Address(operand)
            case {"range": [first, last]}:
                return IPv4Address(first), IPv4Address(last)
            case {"prefix": {"addr": address, "len": length}}:
                network = IPv4Network((address, length), strict=False)
                return network[0], network[-1]
    return None


def _all(conditions: Iterable[Maybe]) -> Maybe:
    results = set(conditions)
    return False if False in results else None if None in results else True


def _objects(listing: Any, kind: str) -> Iterator[Mapping[str, Any]]:
    return (each[kind] for each in listing["nftables"] if kind in each)
