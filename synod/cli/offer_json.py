"""Offers as JSON: what ``synod offer`` reads. PURE.

An offer is an object. There may be a list of them, or one after the other, as in JSON lines::

    {"label": "deploy 7",
     "at": 41, "reads": ["config"], "ranges": [["jobs/", "jobs0"]], "prefixes": ["locks/"],
     "expect": {"leader": 0},
     "mutations": [
        {"put": "leader", "value": "me", "lease": 99},
        {"delete": "old"},
        {"delete_range": ["tmp/", "tmp0"]},
        {"adjust": "pool", "deltas": {"cpu": -2}, "minimum": {"cpu": 0}},
        {"add": "pool", "field": "ports", "members": [8080]},
        {"remove": "pool", "field": "ports", "members": [8081]},
        {"lease_grant": 99, "ttl_ms": 5000},
        {"lease_revoke": 98}]}

A commit, as ``synod tail --json`` prints it, is an offer too: its changes once more, without a condition.
It keeps its label and its keys' lease numbers, so it is rejected if such a lease does not exist.

Keys and values are as in ``values``, and leases as in ``lease_ids``. An error names its place, such as
``offers[0].mutations[2].deltas.cpu``: nothing is guessed and nothing is ignored.
"""

import difflib
import json
from collections.abc import Collection
from typing import Any

from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    SetAdd,
    SetRemove,
    prefix_range,
)
from synod.cli.lease_ids import parse_lease
from synod.cli.values import from_json
from synod.files.json_text import InputInvalid, read_json


def parse_offers(text: str, source: str) -> list[Offer]:
    """Return the offers of a JSON text, or of several that follow each other.

    Raises ``InputInvalid``: ``source:line:column: why`` where it is not JSON, ``source: place: why``
    where it is not an offer (``source:line: place: why`` with several texts).
    """
    try:
        documents = read_json(text, source)
    except json.JSONDecodeError as error:
        raise InputInvalid(f"{source}:{error.lineno}:{error.colno}: {error.msg}") from None
    _line, first = documents[0]
    where = source
    try:
        if len(documents) > 1:
            offers = []
            for line, data in documents:
                where = f"{source}:{line}"
                offers.append(_offer(data, "offer"))
            return offers
        if isinstance(first, list):
            if not first:
                raise InputInvalid("offers: the list is empty")
            return [_offer(each, f"offers[{index}]") for index, each in enumerate(first)]
        return [_offer(first, "offer")]
    except ValueError as error:
        raise InputInvalid(f"{where}: {error}") from None


def _offer(data: Any, where: str) -> Offer:
    fields = _object(data, where)
    if "changes" in fields and "mutations" not in fields:
        return _commit(fields, where)
    _only(fields, {"label", "at", "reads", "ranges", "prefixes", "expect", "mutations"}, where)
    ranges = [_range(each, place) for place, each in _items(fields, "ranges", where)]
    ranges += [prefix_range(from_json(each, place)) for place, each in _items(fields, "prefixes", where)]
    reads = tuple(from_json(key, place) for place, key in _items(fields, "reads", where))
    if (reads or ranges) and "at" not in fields:
        raise InputInvalid(
            f"{where}.at: is missing: reads, ranges and prefixes are compared with that revision"
        )
    mutations = [_mutation(each, place) for place, each in _items(fields, "mutations", where)]
    return Offer(
        mutations=tuple(mutations),
        reads=reads,
        ranges=tuple(ranges),
        expect=_expect(fields.get("expect", {}), f"{where}.expect"),
        at=_natural(fields.get("at", 0), f"{where}.at"),
        label=_text(fields.get("label", ""), f"{where}.label"),
    )


def _commit(fields: dict[str, Any], where: str) -> Offer:
    """What a commit changed, to be done again. When and by whom it was is the new commit's own to say."""
    _only(fields, {"revision", "slot", "time_ms", "client", "who", "sequence", "label", "changes"}, where)
    mutations: list[Mutation] = []
    for place, change in _items(fields, "changes", where):
        change = _object(change, place)
        _need(change, "key", place)
        if change.get("deleted") is True:
            _only(change, {"key", "deleted"}, place)
            mutations.append(Delete(_bytes(change, "key", place)))
        else:
            _only(change, {"key", "value", "lease", "lease_text"}, place)
            mutations.append(_put({**change, "put": change["key"]}, place))
    return Offer(tuple(mutations), label=_text(fields.get("label", ""), f"{where}.label"))


def _expect(data: Any, where: str) -> tuple[tuple[bytes, int], ...]:
    """An object of key to revision; or a list of [key, revision], for keys that are not text."""
    if isinstance(data, dict):
        return tuple((key.encode(), _natural(revision, f"{where}.{key}")) for key, revision in data.items())
    pairs = []
    for i, pair in enumerate(_typed(data, where, list, "a list")):
        if not isinstance(pair, list) or len(pair) != 2:
            raise InputInvalid(f"{where}[{i}]: must be [key, revision]")
        pairs.append((from_json(pair[0], f"{where}[{i}][0]"), _natural(pair[1], f"{where}[{i}][1]")))
    return tuple(pairs)


# -- mutations -----------------------------------------------------------------------


def _put(fields: dict[str, Any], where: str) -> Mutation:
    name = "lease_text" if "lease_text" in fields else "lease"  # jq may have rounded the number
    lease = _lease(fields.get(name, 0), f"{where}.{name}")
    return Put(_bytes(fields, "put", where), _bytes(fields, "value", where), lease)


_MUTATIONS = {
    "put": ("value", "lease"),
    "delete": (),
    "delete_range": (),
    "adjust": ("deltas", "minimum", "maximum"),
    "add": ("field", "members"),
    "remove": ("field", "members"),
    "lease_grant": ("ttl_ms",),
    "lease_revoke": (),
}
"""Each mutation by the field that names it, and the other fields that it takes."""


def _mutation(data: Any, where: str) -> Mutation:
    fields = _object(data, where)
    kinds = [kind for kind in _MUTATIONS if kind in fields]
    if len(kinds) != 1:
        found = " and ".join(kinds) or ", ".join(fields) or "no field"
        raise InputInvalid(
            f"{where}: a mutation has exactly one of {', '.join(_MUTATIONS)}; this has {found}"
        )
    [kind] = kinds
    _only(fields, {kind, *_MUTATIONS[kind]}, where)
    subject, place = fields[kind], f"{where}.{kind}"
    match kind:
        case "put":
            return _put(fields, where)
        case "delete":
            return Delete(from_json(subject, place))
        case "delete_range":
            return DeleteRange(*_range(subject, place))
        case "adjust":
            _need(fields, "deltas", where)
            amounts = {name: _numbers(fields.get(name, {}), f"{where}.{name}") for name in _MUTATIONS[kind]}
            return Adjust(from_json(subject, place), **amounts)
        case "add" | "remove":
            return (SetAdd if kind == "add" else SetRemove)(
                from_json(subject, place), *_members(fields, where)
            )
        case "lease_grant":
            return LeaseGrant(
                _lease(subject, place), _natural(_need(fields, "ttl_ms", where), f"{where}.ttl_ms")
            )
    return LeaseRevoke(_lease(subject, place))


# -- the small pieces ------------------------------------------------------------------


def _typed[T](data: Any, where: str, kinds: type[T] | tuple[type[T], ...], expected: str) -> T:
    if not isinstance(data, kinds) or isinstance(data, bool):
        raise InputInvalid(f"{where}: must be {expected}, not {json.dumps(data)[:60]}")
    return data


def _object(data: Any, where: str) -> dict[str, Any]:
    return _typed(data, where, dict, "an object")


def _text(data: Any, where: str) -> str:
    return _typed(data, where, str, "a string")


def _items(fields: dict[str, Any], name: str, where: str) -> list[tuple[str, Any]]:
    """Return each item of a field that is a list, after its place."""
    items = _typed(fields.get(name, []), f"{where}.{name}", list, "a list")
    return [(f"{where}.{name}[{index}]", item) for index, item in enumerate(items)]


def _only(fields: dict[str, Any], known: Collection[str], where: str) -> None:
    for name in fields:
        if name not in known:
            near = difflib.get_close_matches(name, known, n=1)
            hint = f"did you mean {near[0]!r}?" if near else f"expected one of {', '.join(sorted(known))}"
            raise InputInvalid(f"{where}.{name}: unknown field; {hint}")


def _need(fields: dict[str, Any], name: str, where: str) -> Any:
    if name not in fields:
        raise InputInvalid(f"{where}.{name}: is missing")
    return fields[name]


def _bytes(fields: dict[str, Any], name: str, where: str) -> bytes:
    return from_json(_need(fields, name, where), f"{where}.{name}")


def _range(data: Any, where: str) -> tuple[bytes, bytes]:
    if not isinstance(data, list) or len(data) != 2:
        raise InputInvalid(f'{where}: must be [start, end], where end "" means no upper bound')
    return from_json(data[0], f"{where}[0]"), from_json(data[1], f"{where}[1]")


def _natural(data: Any, where: str) -> int:
    if not isinstance(data, int) or isinstance(data, bool) or not 0 <= data < 2**63:
        raise InputInvalid(f"{where}: must be a whole number from 0 to 2^63-1, not {json.dumps(data)[:60]}")
    return data


def _lease(data: Any, where: str) -> int:
    try:
        return parse_lease(data)
    except ValueError as error:
        raise InputInvalid(f"{where}: {error}, not {json.dumps(data)[:60]}") from None


def _numbers(data: Any, where: str) -> dict[str, int | float]:
    fields = _object(data, where)
    for name, number in fields.items():
        _typed(number, f"{where}.{name}", (int, float), "a number")
    return fields


def _members(fields: dict[str, Any], where: str) -> tuple[str, tuple[int | str, ...]]:
    _need(fields, "members", where)
    for place, member in _items(fields, "members", where):
        _typed(member, place, (int, str), "a whole number or a string")
    return _text(_need(fields, "field", where), f"{where}.field"), tuple(fields["members"])
