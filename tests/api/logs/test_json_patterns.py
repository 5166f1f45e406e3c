"""JSON filter patterns, against Python's own operators and wildcards."""

import json
from contextlib import suppress
from fnmatch import fnmatchcase

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from cluster.query.automaton import Budget
from cluster.query.log_patterns import FilterInvalid, matcher
from tests.support.examples import examples

LINE = r"""{"level": "error", "ms": 150.0, "code": "503", "id": 9007199254740993, "ok": false, "no": null,
    "a.b": "\"}*", "users": [{"ip": "10.0.0.1"}, {"ip": ""}], "huge": 1e99999999999999999999}"""
TRUE = r"""$.level = "error"; $.level=err*; $.level != warn; $.level = %^e.r%; $.level != 1; $.ms = 1.5e2
    ; $.ms>=150; $.ms = "15*"; $.code > 499; $.ok IS FALSE; $.ok = false; $.no is null; $.x.y NOT EXISTS
    ; $.['a.b'] = "\"}\*"; $.users[0].ip = 10.0.*; $.users[*].ip = ""; $.* = 503; $.users[2] NOT EXISTS"""
FALSE = r"""$.level = Error; $.level = err; $.level = "err\*"; $.level != %r%; $.level > 0; $.ms < 150
    ; $.id = 9007199254740992; $.ok = 0; $.ok IS NULL; $.x IS NULL; $.no NOT EXISTS; $.x != 1; $.no != 1
    ; $.users = *; $.users.*.ip = *; $[*] = *; $.level[0] = e; $.level.e = *; $.huge < 0"""
CONDITIONS = {**dict.fromkeys(TRUE.split(";"), True), **dict.fromkeys(FALSE.split(";"), False)}
PATTERNS = st.recursive(
    st.sampled_from(list(CONDITIONS)).map(lambda it: [it]),
    lambda inner: (
        inner.map(lambda it: ["(", *it, ")"])
        | st.builds(lambda a, sign, b: [*a, sign, *b], inner, st.sampled_from(["&&", "||"]), inner)
    ),
    max_leaves=10,
)
DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from([*json.loads(LINE), "ip"]), inner),
    max_leaves=8,
)


def test_each_condition():
    assert {it: matcher(f" {{ {it} }} ")(LINE) for it in CONDITIONS} == CONDITIONS


@examples(30, 100)
@given(PATTERNS)
@example(['$.level = "error"', "||", "$.level = Error", "&&", "$.level = Error"])
def test_conditions_combine_as_in_python(words):
    python = {**CONDITIONS, "&&": "and", "||": "or"}
    assert matcher("{" + "".join(words) + "}")(LINE) is eval(
        " ".join(str(python.get(it, it)) for it in words)
    )


@examples(30, 100)
@given(st.text("ab*", max_size=6), st.text("ab", max_size=6))
@example("a*a", "a")
@example("*a*a*a", "aa")
def test_a_star_is_any_text(pattern, text):
    assert matcher(f'{{$[0] = "{pattern}"}}')(json.dumps([text])) is fnmatchcase(text, pattern)


@pytest.mark.slow
@examples(30, 100)
@given(
    PATTERNS,
    st.integers(0, 40),
    st.integers(0, 3),
    st.text("(){}[]\"'%\\*.$", max_size=3) | st.text(),
    DOCUMENTS,
)
def test_a_damaged_pattern_is_refused_or_judges_any_line(words, place, cut, noise, document):
    text = "".join(words) + "}"
    for rest in (text, text[:place] + noise + text[place + cut :]):
        with suppress(FilterInvalid):
            assert matcher("{" + rest)(json.dumps(document)) in (True, False)


def test_what_is_not_a_document_never_matches():
    assert not any(map(matcher("{$.a NOT EXISTS}"), ("", "text", "1", "{} and more", "[" * 100_000)))


def test_wildcards_and_regular_expressions_spend_the_budget():
    for pattern in ("{$[*] = b}", "{$[0] = %b%}"):
        with pytest.raises(FilterInvalid, match="more steps"):
            matcher(pattern, Budget(100))(json.dumps(["a" * 1000] * 100))


def test_errors_say_where():
    for pattern, error in (
        ("{ a = 1 }", "a selector such as .* at character 3"),
        ("{$.a == 1}", "a number, a word.* at character 7"),
        ("{$.a > b}", "a number at character 8"),
        ("{($.a = 1}", r"or \) at character 10"),
        ("{$.a = 1", "got the end"),
        ("{$.a = 1} b", "expected the end"),
        ("{" + "(" * 1000, "20 levels of parentheses"),
        ("{$" + ".a" * 21, "20 levels in a selector"),
    ):
        with pytest.raises(FilterInvalid, match=error):
            matcher(pattern)
