"""Event patterns, and the inputs of targets."""

import fnmatch
import itertools
import json
import random
import re

import pytest

from synod.api.events import documents, inputs
from synod.api.events.patterns import Fields, PatternInvalid, read
from tests.harness.sets import in_ci


def matches(pattern, event):
    return read(json.dumps(pattern)).matches(Fields(documents.load(json.dumps(event))))


@pytest.mark.parametrize(
    ("pattern", "fit", "unfit"),
    [
        (["x", 1, None], ["x", 1, None, ["y", ["x"]]], ["X", "1", 1.0, True, "null", [], {"x": 1}]),
        ([True, ""], [True, ""], [1, "true", None]),
        ([{"prefix": "1a"}], ["1a", "1ab"], ["1A", "b1a", 1]),
        ([{"suffix": {"equals-ignore-case": ".Png"}}], ["a.pNG"], ["a.png2", None]),
        ([{"equals-ignore-case": "Äb"}], ["äB"], ["äbc"]),
        ([{"wildcard": r"a\**\\"}], ["a*\\", "a*\nx\\"], ["ab\\", 1]),
        ([{"wildcard": "*a" * 500 + "*b"}], [], ["a" * 20_000]),
        ([{"anything-but": "x"}], ["y", 1, None, ["x", "y"]], ["x", [], {}]),
        ([{"anything-but": [0, 1]}], [2, "0", False], [0, 1.0]),
        ([{"anything-but": {"prefix": ["a", "b"]}}], ["ca"], ["ax", "bx"]),
        ([{"anything-but": {"suffix": "a"}}], ["ab"], ["ba"]),
        ([{"anything-but": {"wildcard": "*/lib/*"}}], ["/lib"], ["/usr/lib/x"]),
        ([{"anything-but": {"equals-ignore-case": ["a"]}}], ["b"], ["A"]),
        ([{"numeric": [">", 0, "<=", 5]}], [5, 0.000001], [0, 0.0000001, 5.1, "3", True, 10**400]),
        ([{"numeric": ["=", 300]}], [300.0], [301]),
        ([{"exists": True}], [None, "", [1]], [{"b": 1}, []]),
        ([{"exists": False}, "x"], [{"b": 1}, [], "x"], [None, "y"]),
        ({"b": [{"exists": False}]}, [1, {}, [{"c": 1}]], [[{"b": 1}, {"c": 1}]]),
        ([{"cidr": "10.0.0.0/24"}, {"cidr": "fd00::/8"}], ["10.0.0.255", "fd12::1"], ["10.0.1.0", "x", 1]),
        ({"d": [1], "$or": [{"b": [1]}, {"c": [1]}]}, [{"c": 1, "d": 1}], [{"b": 1}, {"d": 1}]),
        ({"b": [1], "c": [1]}, [[{}, {"b": 1, "c": 1}]], [[{"b": 1}, {"c": 1}]]),
        ({"b.c": [1], "b": {"d": [1]}}, [{"b": {"c": 1, "d": 1}}, {"b.d": 1, "b": {"c": 1}}], [{"b.c": 1}]),
    ],
)
def test_the_table(pattern, fit, unfit):
    found = [matches({"a": pattern}, {"a": value}) for value in fit + unfit]
    assert found == [True] * len(fit) + [False] * len(unfit)


def test_of_a_member_given_twice_the_last_counts():
    assert read('{"a": ["x"], "a": ["y"]}') == read('{"a": ["y"]}')


@pytest.mark.parametrize("size_max", in_ci(1, [4, 5]))
def test_wildcards_against_fnmatch(size_max):
    def words(letters):
        return [
            "".join(word) for size in range(size_max + 1) for word in itertools.product(letters, repeat=size)
        ]

    for pattern, text in itertools.product(words("ab*"), words("ab")):
        if "**" not in pattern:
            assert matches({"a": [{"wildcard": pattern}]}, {"a": text}) == fnmatch.fnmatchcase(text, pattern)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"a": [1,]}', "line 1 column"),
        ("[" * 2_000 + "]" * 2_000, "nested deeper"),
        ('{"' + "." * 4_000 + '": [1]}', "nested deeper"),
        ('{"a": [NaN]}', "NaN"),
        ('{"a": {}}', "a: expected an object"),
        ('{"a": {"b": "x"}}', 'a.b: expected an object or a list, such as ["x"]'),
        ('{"a": []}', "a: an empty list"),
        ('{"a": [1, {"prefx": "x"}]}', "a[1]: expected exactly one of prefix"),
        ('{"a": [{"wildcard": "x**"}]}', "a[0].wildcard: consecutive wildcards at character 2"),
        ('{"a": [{"wildcard": "x\\\\"}]}', "invalid escape"),
        ('{"a": [{"numeric": [">", 5, "<", 1]}]}', "a[0].numeric: the lower bound"),
        ('{"a": [{"numeric": [">", 6e9]}]}', "5e9"),
        ('{"a": [{"anything-but": [1, "x"]}]}', "a[0].anything-but"),
        ('{"a": [{"exists": 0}]}', "a[0].exists"),
        ('{"a": [{"cidr": "10.0.0.1"}]}', "a[0].cidr"),
        ('{"$or": [{"a": [1]}]}', "two or more"),
        (json.dumps({name: {"$or": [{"a": [1]}] * 2} for name in "abcdefghij"}), "1000 combinations"),
    ],
    ids=lambda value: value[:30],
)
def test_nonsense_is_refused_with_the_place(text, why):
    with pytest.raises(PatternInvalid, match=re.escape(why)):
        read(text)


@pytest.mark.parametrize("rounds", in_ci(1, [2_000, 10_000]))
def test_any_json_is_a_pattern_or_is_refused(rounds):
    rng, results = random.Random(1), set()
    names = [
        "a",
        "a.a",
        "$or",
        "prefix",
        "wildcard",
        "anything-but",
        "numeric",
        "exists",
        "cidr",
        "equals-ignore-case",
    ]

    def value(depth):
        kind, size = rng.randrange(3) if depth else 0, rng.choice((0, 1, 1, 2))
        if kind == 0:
            return rng.choice([None, True, False, 1, 1e300, "", ">", "*\\", "::/0", "\ud800"])
        items = [value(depth - 1) for _ in range(size)]
        return items if kind == 1 else {rng.choice(names): item for item in items}

    for _ in range(rounds):
        try:
            results.add(matches({"a": rng.choice((value(4), [value(3)]))}, {"a": value(3)}))
        except PatternInvalid:
            results.add(None)
    assert results == {True, False, None}


def transformer(template, **paths):
    return {"InputTransformer": {"InputTemplate": template, "InputPathsMap": paths}}


@pytest.mark.parametrize("text", ['", "admin": "yes', "\\", "<o>", "\r\n\x00\u2028"])
def test_what_fills_a_template_stays_text(text):
    template = r'{"in": "\"<t><none>", "bare": [<t>, <none>, <o>], "o": "<o>", "r": <aws.events.rule-name>}'
    target = transformer(template, t="$.a[0]", none="$.a[1].b", o="$.a")
    assert json.loads(inputs.payload(target, {"a": [text]}, "arn:aws:events:us-east-1:1:rule/r")) == {
        "in": f'"{text}',
        "bare": [text, None, [text]],
        "o": json.dumps([text]),
        "r": "r",
    }


def test_a_path_with_a_wildcard_selects_a_list():
    event = {"tasks": [{"names": ["a", "b"]}, {"names": ["c"]}, {}, "d"], "tags": {"x": "y"}}
    for path, selected in [
        ("$.tasks[*].names[*]", ["a", "b", "c"]),
        ("$.tasks[*].names[1]", ["b"]),
        ("$.tags.*", ["y"]),
        ("$.tags.x[*]", []),
        ("$.tags.none", None),
    ]:
        assert json.loads(inputs.payload({"InputPath": path}, event, "")) == selected


def test_a_template_of_several_quoted_lines_is_text():
    target = transformer('"Order <id>"\n"is late"\n', id="$.id")
    inputs.check(target)
    assert inputs.payload(target, {"id": "a\nb"}, "") == '"Order a\\nb"\n"is late"\n'
    with pytest.raises(ValueError, match="InputTemplate is not valid JSON"):
        inputs.check(transformer('"Order"\nis late'))


def test_inputs_that_cannot_work_are_refused():
    for target, why in [
        ({"Input": "1", "InputPath": "$"}, "mutually exclusive"),
        ({"InputPath": "detail"}, "InputPath: 'detail'"),
        (transformer('"<b>"', a="$.a"), "<b> at character 2"),
        (transformer("{<a>", a="$.a"), "InputTemplate is not valid JSON"),
    ]:
        with pytest.raises(ValueError, match=why):
            inputs.check(target)
    with pytest.raises(ValueError, match="longer than"):
        inputs.payload(transformer(f'"{"<a>" * 2_000}"', a="$.a"), {"a": "x" * 30_000}, "")
