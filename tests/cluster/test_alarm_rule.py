"""The rules of composite alarms, against Python's own ``not``, ``and`` and ``or``."""

from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from cluster.records.alarm_rule import RuleInvalid, parse
from tests.support.examples import examples

pytestmark = pytest.mark.slow

STATES = {"a": "ALARM", 'b ("AND")': "OK"}
OPERANDS = {
    "TRUE": "True",
    "FALSE": "False",
    "ALARM ( a )": "True",
    "INSUFFICIENT_DATA(a)": "False",
    r'OK("b (\"AND\")")': "True",
    "OK(arn:aws:cloudwatch:us-east-1:000000000000:alarm:a)": "False",
}
RULES = st.recursive(
    st.sampled_from(list(OPERANDS)).map(lambda it: [it]),
    lambda rules: st.one_of(
        rules.map(lambda it: ["NOT", *it]),
        rules.map(lambda it: ["(", *it, ")"]),
        st.builds(lambda a, word, b: [*a, word, *b], rules, st.sampled_from(["AND", "OR"]), rules),
    ),
    max_leaves=20,
)


@examples(40, 100)
@given(RULES)
@example(["TRUE", "OR", "TRUE", "AND", "FALSE"])
@example(["NOT", "FALSE", "AND", "FALSE"])
def test_a_rule_means_what_it_does_in_python(words):
    expected = eval(" ".join(OPERANDS.get(word, word.lower()) for word in words))
    assert parse("\n".join(words)).holds(STATES) is expected


@examples(40, 100)
@given(RULES, st.integers(0, 60), st.integers(0, 5), st.text('()" \\') | st.text())
def test_a_damaged_rule_is_refused_or_can_be_evaluated(words, place, cut, noise):
    text = " ".join(words)
    with suppress(RuleInvalid):
        rule = parse(text[:place] + noise + text[place + cut :])
        assert rule.holds(dict.fromkeys(rule.children, "OK")) in (True, False)


def test_errors_say_where():
    assert parse("(" * 499 + "TRUE" + ")" * 499).holds({})
    for text, error in (
        (" ", "character 2, got the end"),
        ("TRUE FALSE", "AND, OR or the end at character 6"),
        ("(TRUE", r"AND, OR or \) at character 6"),
        ("TRUE)", "character 5"),
        ("TRUE AND OK( )", "character 10"),
        ("AT_LEAST(1, OK, (a))", "got 'AT_LEAST"),
        ("(" * 10_000, "at most 1000"),
        (" OR ".join(f"OK({number})" for number in range(101)), "at most 100 alarms"),
    ):
        with pytest.raises(RuleInvalid, match=error):
            parse(text)
