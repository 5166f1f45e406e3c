"""Users' patterns mean what they meant to Python's matchers, and one request's work on them is bounded."""

import json
import random
import re
from fnmatch import fnmatchcase

import pytest
import trio
import trio.testing

from cluster.query import compiled, facts_of
from cluster.query.automaton import WORK_MAX, Budget, BudgetSpent, PatternInvalid, Program, wildcards
from cluster.query.regex import allows, of_model
from cluster.query.values import pattern as pattern_of
from cluster.records.events import Routed, Rule
from synod.api.aws.errors import ApiError
from synod.api.aws.model import load
from synod.api.aws.shapes import check
from synod.api.ecs import definitions
from synod.api.events import patterns, routing
from synod.api.logs.patterns import matcher
from synod.api.ssm import allowed_pattern
from synod.api.stream.event import Event, Position, Type
from synod.server.services import SERVICES
from tests.api.virtual import Client, Failed
from tests.harness.sets import in_ci
from tests.support.api.served import CONTAINER, served
from tests.support.schedulers.placement import plan, request, state_of

ATOMS = [
    *("a", "b", "A", ".", "[ab]", "[^a]", r"[a-c\d]", r"[^\W_]", r"\d", r"\w", r"\s", r"\S", r"\n", r"\x61"),
    *("é", "-", "^", "$", r"\A", r"\Z", r"\b", r"\B", "(?<=a)", "(?<!b)", "(?!)", "()"),
]
FORMS = [
    *("%s%s", "%s%s", "(%s|%s)", "(?:%s)*%s", "(?:%s)+?%s", "(%s){2}%s", "(%s){,2}%s", "(%s){1,9}%s"),
    *("(?=%s)%s", "(?!%s)%s", "(?i:%s)%s", "(?s:%s)%s", "(?m:%s)%s", "(?-i:%s)%s"),
]


def some_pattern(rng: random.Random, depth: int) -> str:
    if depth == 0 or rng.random() < 0.2:
        return rng.choice(ATOMS)
    return rng.choice(FORMS) % (some_pattern(rng, depth - 1), some_pattern(rng, depth - 1))


@pytest.mark.slow
@pytest.mark.parametrize("rounds", in_ci(1, [300, 1_500]))
def test_an_allowed_pattern_means_what_it_does_to_python(rounds) -> None:
    rng, matched = random.Random(1), 0
    for _ in range(rounds):
        pattern = rng.choice(["", "", "(?i)", "(?a)"]) + some_pattern(rng, 3) + rng.choice(["", ".*", r"\s?"])
        for _ in range(8):
            value = "".join(rng.choices("aaabbAÉé1٣ \n-", k=rng.randint(1, 4)))
            wanted = re.fullmatch(pattern, value) is not None
            assert allows(pattern, value, Budget()) == wanted, (pattern, value)
            matched += wanted
    assert matched > rounds / 5


@pytest.mark.parametrize(
    ("pattern", "value"),
    [
        (r"^\d{1,4}$", "1234"),
        (r"^.{1,8192}$", "x" * 8_192),
        (r"[\w-]{0,65535}", "x" * 8_192),
        (r"^[A-Za-z0-9+/]{4096}$", "Ab3/" * 1_024),
        (r"^(?=.*\d)(?=.*[a-z])(?=.*[A-Z])(?!.*\s).{8,}$", "aB3-" * 2_048),
        (r"(?x) (?P<major>\d+) \. \d+  # a version", "1.20"),
        (r"^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.){1,126}[a-z]{2,63}$", "a-long-label." * 19 + "org"),
    ],
    ids=lambda text: text[:30],
)
def test_ordinary_patterns_allow_the_longest_values(pattern: str, value: str) -> None:
    assert allows(pattern, value, Budget())
    assert not allows(pattern, value + "\n", Budget())


def test_work_grows_with_the_value_and_ends_at_the_budget() -> None:
    budget = Budget()
    assert not allows("^([a-z0-9]+-?)+$", "0123456789abcdef" * 500 + "\n", budget)
    assert budget.spent < 8_000
    budget = Budget()
    with pytest.raises(BudgetSpent):
        allows("(.?){5000}.{5000}", "a" * 8_000, budget)
    assert budget.spent < WORK_MAX * 1.1


@pytest.mark.parametrize(
    "pattern", ["a{99999999999}", "(a{999}){999}", "(" * 500 + ")" * 500, r"(a)\1", "a*+", "(?a)(?u)", "["]
)
def test_the_linear_matcher_says_what_it_cannot_match(pattern: str) -> None:
    with pytest.raises(PatternInvalid):
        allows(pattern, "a", Budget())


def test_the_models_patterns_do_not_backtrack() -> None:
    """With ``re``, this one's cost doubles with each word."""
    target = load("events").operations["PutTargets"].input.members["Targets"].member
    given = {"Id": "a", "Arn": "a", "HttpParameters": {"HeaderParameters": {"a": "a " * 250}}}
    check(target, given)
    given["HttpParameters"] = {"HeaderParameters": {"a": "a " * 250 + "é"}}
    with pytest.raises(ApiError, match="characters that are not allowed"):
        check(target, given)


def test_no_pattern_of_a_served_operation_goes_unchecked() -> None:
    ahead = [load(it.name, it.version).operations[name].input for it in SERVICES for name in it.handlers]
    patterns = set()
    while ahead:
        if (shape := ahead.pop()) is not None:
            patterns.add(shape.metadata.get("pattern", ""))
            ahead += getattr(shape, "members", {}).values()
            ahead += (getattr(shape, name, None) for name in ("member", "key", "value"))
    assert len(patterns) > 20
    assert not [pattern for pattern in patterns if "\\p{" not in pattern and of_model(pattern) is None]


def test_wildcards_mean_what_they_do_to_python() -> None:
    rng = random.Random(1)
    for _ in range(1_000):
        patterns = ["".join(rng.choices("ab*?.", k=rng.randrange(5))) for _ in range(2)]
        text = "".join(rng.choices("ab.\n", k=rng.randrange(5)))
        wanted = any(fnmatchcase(text, pattern) for pattern in patterns)
        assert Program(wildcards(patterns), 100).matches(text, Budget()) == wanted, (patterns, text)


def test_repetitions_are_written_out_at_the_cost_of_a_budget_and_not_before() -> None:
    query = compiled(" or ".join(f"attribute:long =~ '(.*){{{400 + n}}}b'" for n in range(50)))
    assert "steps" not in vars(pattern_of("(.*){400}b").program)
    state = state_of(i0={"attributes": {"long": "b"}})
    assert query.within(Budget())(facts_of(state, state.instances("c")[0]))
    with pytest.raises(BudgetSpent):
        pattern_of("a{1000}").matches("", Budget(500))


COSTLY = "attribute:long =~ '(.*){400}a.{100}x'"
"""Each character of a random value leads to a new, large set of states."""


def long_values(count: int) -> list[str]:
    rng = random.Random(1)
    return ["".join(rng.choices("ab", k=128)) for _ in range(count)]


@pytest.mark.slow
def test_a_placement_has_one_budget_which_ordinary_patterns_do_not_use_up() -> None:
    state = state_of(**{f"i{n}": {"attributes": {"long": it}} for n, it in enumerate(long_values(5_000))})
    ordinary = plan(state, request(1, "", " or ".join(f"attribute:long =~ '[ab]+{n}'" for n in range(5))))
    assert len(ordinary.refused) == 5_000
    assert all("does not satisfy memberOf" in refusal.reason for refusal in ordinary.refused.values())
    costly = plan(state, request(1, "", COSTLY))
    assert sum("use simpler patterns" in refusal.reason for refusal in costly.refused.values()) > 4_990


@pytest.mark.slow
async def test_a_request_past_its_budget_gets_a_400(tmp_path, monkeypatch):
    async with served(tmp_path, monkeypatch) as (app, _):
        ecs, ssm = Client(app, "ecs"), Client(app, "ssm")
        for number, value in enumerate(long_values(20)):
            await ecs(
                "RegisterContainerInstance",
                attributes=[{"name": name, "value": value} for name in ("long", "ecs.instance-type")],
                instanceIdentityDocument=f'{{"instanceId":"i-{number}"}}',
            )
        with pytest.raises(Failed, match="InvalidParameterException: Invalid filter: matching takes more"):
            await ecs("ListContainerInstances", filter=COSTLY)
        values = ["*a" + "?" * count + "x" for count in range(100)]
        with pytest.raises(Failed, match="Filters: matching takes more"):
            await Client(app, "ec2")(
                "DescribeInstances", Filters=[{"Name": "instance-type", "Values": values}]
            )
        with pytest.raises(Failed, match="the expressions have over 65536 characters"):
            constraints = [{"type": "memberOf", "expression": COSTLY}] * 2_000
            await ecs(
                "RegisterTaskDefinition",
                family="f",
                containerDefinitions=[CONTAINER],
                placementConstraints=constraints,
            )
        for pattern, error in (
            ("^([a-z0-9]+-?)+$", "ParameterPatternMismatchException"),
            ("a{99999999999}", "InvalidAllowedPatternException: .*too large"),
            ("(.?){5000}.{5000}", "ParameterPatternMismatchException"),
            (r"(a+)+\1b", "InvalidAllowedPatternException: .*matching takes more"),
            ("(" * 500 + ")" * 500, "InvalidAllowedPatternException: .*invalid"),
        ):
            with pytest.raises(Failed, match=error):
                await ssm(
                    "PutParameter", Name="p", Type="String", AllowedPattern=pattern, Value="a" * 999 + "\n"
                )


@pytest.mark.parametrize(("read", "form"), [("cpu_units", "_CPU"), ("memory_mib", "_MEMORY")])
def test_a_long_amount_is_refused_before_it_is_matched(read: str, form: str, monkeypatch) -> None:
    monkeypatch.setattr(definitions, form, None)
    with pytest.raises(ApiError):
        getattr(definitions, read)("1" + " " * 8_000 + "x")


@pytest.mark.parametrize(
    ("pattern", "allowed", "refused"),
    [
        (r"(\w+)-\1", "é-é", "ab-ba"),
        ("(?>a+)b", "aab", "aa"),
        ("[a-z]++[0-9]*+", "abc1", "1"),
        ("(<)?a(?(1)>)", "<a>", "<a"),
        ("(a{999}){0,999}b", "b", "a"),
    ],
)
async def test_an_allowed_pattern_may_need_backtracking(pattern: str, allowed: str, refused: str) -> None:
    await allowed_pattern.check(pattern, allowed)
    with pytest.raises(ApiError, match="cannot be validated against allowedPattern"):
        await allowed_pattern.check(pattern, refused)


@pytest.mark.slow
async def test_backtracking_ends_and_does_not_hold_the_loop() -> None:
    async def check() -> None:
        with pytest.raises(ApiError, match="more than 1 s of CPU time"):
            await allowed_pattern.check(r"(a+)+\1b", "a" * 100)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(check)
        await trio.testing.wait_all_tasks_blocked()
        assert nursery.child_tasks, "this task runs while the match is under way"


async def test_what_earlier_releases_accepted_is_accepted(tmp_path, monkeypatch):
    async with served(tmp_path, monkeypatch) as (app, _):
        ecs = Client(app, "ecs")
        await Client(app, "ssm")("PutParameter", Name="p", Type="String", AllowedPattern=r"(.)\1", Value="aa")
        await Client(app, "logs")("CreateLogGroup", logGroupName="g", logGroupClass="DELIVERY")
        amounts = [{"name": name, "type": "INTEGER", "integerValue": 4096} for name in ("CPU", "MEMORY")]
        await ecs("RegisterContainerInstance", totalResources=amounts)
        constraints = [{"type": "memberOf", "expression": f"attribute:a{n} !exists"} for n in range(30)]
        await ecs(
            "RegisterTaskDefinition",
            family="f",
            containerDefinitions=[CONTAINER],
            placementConstraints=constraints,
        )
        assert len((await ecs("RunTask", taskDefinition="f"))["tasks"]) == 1
        for options in ({"awslogs-multiline-pattern": r"^\pL+\b"}, {"awslogs-datetime-format": "%e %T"}):
            logs = {"logDriver": "awslogs", "options": {"awslogs-group": "g", **options}}
            containers = [{**CONTAINER, "logConfiguration": logs}]
            await ecs("RegisterTaskDefinition", family="f", containerDefinitions=containers)
    assert matcher("disk %used")("disk %used 9")


@pytest.mark.parametrize(
    ("pattern", "detail"),
    [
        ([{"prefix": f"x{n}"} for n in range(200)], [f"{n}" for n in range(300)]),
        ([{"anything-but": {"wildcard": [*(f"*x{n}*" for n in range(299)), "*"]}}], ["a" * 256] * 200),
        ({"$or": [{f"b{n}": [1]} for n in range(200)]}, [{"c": 1}] * 300),
    ],
    ids=["alternatives", "exclusions", "objects"],
)
def test_routing_pauses_within_one_costly_rule_and_gives_up_none(pattern: object, detail: object) -> None:
    text = json.dumps({"$or": [{"a": pattern}, {"last": [1]}]})
    rules = [Rule(name=name, pattern=text, targets={"t": {"Arn": "x"}}) for name in "ba"]
    event = Event(
        position=Position(1, 1),
        type=Type.CUSTOM,
        time_ms=0,
        cluster="",
        service="",
        resource="",
        json=json.dumps({"a": detail, "last": 1}).encode(),
    )
    found = [it and it.rule for it in routing.deliveries(event, rules, Routed(revision=0), 0.0)]
    assert [name for name in found if name] == ["a", "b"]
    assert found.index("a") >= 50_000 // patterns.PAUSE_WORK, "each rule makes 60,000 comparisons"
