"""The subset of a caller's permissions that it can grant to a role. PURE.

Mostly those of its statements. But some restrictions follow from who the caller is, and a role belongs to
no team and has none of its author's Denies. So what is allowed only with such a restriction is left out.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from cluster.iam.containment import Statements, covers, may_overlap
from cluster.iam.documents import Condition, Need, Statement, Verdict, judge
from synod.api.auth.policy.builtin import named_after
from synod.api.auth.policy.tenants import CLUSTER

FILTERED = (
    *("ecs:describetaskdefinition", "ecs:listtaskdefinitions", "ecs:listtaskdefinitionfamilies"),
    *("batch:describejobdefinitions", "ec2:describevpcs", "ec2:describevpcattribute", "ec2:describesubnets"),
    *("ec2:describesecuritygroups", "ec2:describesecuritygrouprules", "ec2:describeroutetables"),
    *("ec2:describeinternetgateways", "ec2:describenetworkacls", "ec2:describetags"),
    *("ec2:describeaddresses", "ec2:describeaddressesattribute", "ec2:describenatgateways"),
)
"""Every team has these, but its members are not shown other tenants' definitions or other teams' networks."""
CONFINED = ("ecs:runtask", "ecs:starttask", "ecs:createservice", "ecs:updateservice")
"""What a tenant starts is charged to it and confined, whichever policy allows it."""
BY_STREAM = ("logs:createlogstream", "logs:deletelogstream", "logs:putlogevents")
"""Their ARNs end in a name that the caller chooses, so it could make any group fit a team like ``*-prod``."""

_DEFINITIONS = "arn:*:ecs:*:*:task-definition/*"


def transferable(statements: Statements, teams: Sequence[str], shared: Iterable[str]) -> Iterator[Statement]:
    """``shared``: the clusters in which the caller is a tenant."""
    is_filtered = teams and judge(statements, Need("synod:DescribeJournal")) is not Verdict.ALLOWED
    for statement in statements:
        yield from _unfiltered(statement, tuple(teams)) if is_filtered else (statement,)
    yield from implied_denies(statements)
    if any("*" in team.rstrip("*") for team in teams):
        yield Statement(False, BY_STREAM, ("*",))
    for cluster in shared:
        yield Statement(False, CONFINED, _startable(cluster), (Condition(CLUSTER, _inside(cluster)[:1]),))
    for team in (team for team in teams if "*" not in team):  # these ARNs imply the team's condition
        yield Statement(True, ("ecs:*",), _inside(team))


@lru_cache(maxsize=4_096)
def _unfiltered(statement: Statement, teams: tuple[str, ...]) -> Statements:
    """Take ``FILTERED`` out of an Allow, except on the teams' own definitions. No condition fits those."""
    has_any = any(covers(pattern, action) for pattern in statement.actions for action in FILTERED)
    if not statement.allows or statement.conditions or not has_any:
        return (statement,)
    own = {it for team in teams for it in named_after(team, "ecs", ["task-definition/"])}
    others = tuple(it for it in statement.resources if it not in own and may_overlap(it, _DEFINITIONS))
    parts = (
        statement._replace(resources=others, unless=(Statement(True, FILTERED, ("*",)),)),
        statement._replace(resources=tuple(it for it in statement.resources if it not in others)),
    )
    return tuple(it for it in parts if it.resources)


def implied_denies(statements: Iterable[Statement]) -> Iterator[Statement]:
    if any(map(_hides_parameters, statements)):
        yield Statement(False, ("ssm:getparametersbypath",), ("*",))


def _hides_parameters(statement: Statement) -> bool:
    """A Deny of one parameter also removes it from the listing of a path above it."""
    return (
        not statement.allows
        and statement.unless is None
        and any(may_overlap(action, "ssm:getparameter*") for action in statement.actions)
        and any(may_overlap(resource, "arn:*:ssm:*:*:*") for resource in statement.resources)
    )


def _inside(cluster: str) -> tuple[str, ...]:
    within = (f"{kind}/{cluster}/*" for kind in ("service", "task", "container-instance"))
    return tuple(f"arn:aws:ecs:*:*:{resource}" for resource in (f"cluster/{cluster}", *within))


def _startable(cluster: str) -> tuple[str, ...]:
    return (*_inside(cluster), "arn:aws:ecs:*:*:task-definition/*")
