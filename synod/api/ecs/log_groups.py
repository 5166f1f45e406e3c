"""The log driver ``awslogs``: its options, and which tasks may write to a team's log group. PURE.

A task belongs to the team of its cluster, whoever placed it: that team controls the machine it runs on. So
the API refuses to start such a task, and never shows a group's readers what another team's agents hold.
"""

from collections.abc import Collection, Iterable, Iterator
from fnmatch import fnmatchcase

from agent.logs.multiline import pattern_of
from cluster.query.automaton import PatternInvalid
from cluster.query.pattern import PatternMalformed
from cluster.records import TaskDefinition
from cluster.records.logs import AWSLOGS, group_of, log_prefixes
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.aws.errors import DENIED, ApiError
from synod.api.ecs.errors import client


def is_named_after(team: str, name: str, prefixes: Collection[str] = ("",)) -> bool:
    return any(
        fnmatchcase(name, f"{start}{team}{end}") for start in prefixes for end in ("", "-*", "/*", ":*")
    )


def owns(team: str, group: str) -> bool:
    return is_named_after(team, group, log_prefixes(team))


def other_owner(teams: Collection[str], group: str, cluster: str) -> str:
    """Return the team that owns a group, unless that is the team of ``cluster``; else "".

    A team with a wildcard, such as ``*``, does not open the groups of more specific teams to each other.
    """
    owners = sorted(team for team in teams if owns(team, group))
    if not owners or cluster in owners:
        return ""
    longest = max(len(team.replace("*", "")) for team in owners)
    closest = [team for team in owners if len(team.replace("*", "")) == longest]
    return "" if any(fnmatchcase(cluster, team) for team in closest) else closest[0]


def is_foreign(teams: Collection[str], group: str, cluster: str, tenants: Collection[str] = ()) -> bool:
    """Say whether a group belongs to one team and a cluster to another. Other clusters are the operator's.

    ``tenants``: the teams with a share of the cluster, which have to trust its machines anyway.
    """
    if not all(other_owner(teams, group, team) for team in (cluster, *tenants)):
        return False
    return any(fnmatchcase(cluster, team) for team in teams)


def check_log_options(record: TaskDefinition) -> None:
    """Raise ``ApiError`` for a multiline pattern or datetime format that is malformed.

    One that only needs more than the matcher has is accepted: its tasks run, and their lines stay separate.
    """
    for container in record.container_definitions:
        logs = container.log_configuration
        if logs is not None and logs.log_driver == AWSLOGS:
            try:
                pattern_of(logs.options)
            except PatternMalformed as error:
                raise client(f"Container {container.name}: {error}.") from None
            except PatternInvalid:
                continue


def check_log_groups(
    teams: Collection[str], record: TaskDefinition, cluster: str, tenants: Collection[str]
) -> None:
    """Raise ``ApiError`` if a definition would write to another team's group in a cluster, whoever asks."""
    for group in map(group_of, record.container_definitions):
        if group and is_foreign(teams, group, cluster, tenants):
            owner = other_owner(teams, group, cluster)
            why = f"Log group {group} belongs to team {owner}: tasks in cluster {cluster} cannot write to it."
            raise ApiError(DENIED, f"{why} Use an awslogs-group such as /ecs/{cluster}.", status=403)


def to_log(
    teams: Collection[str], arns: Arns, record: TaskDefinition, cluster: str, tenants: Collection[str]
) -> Iterator[Need]:
    """Yield what it takes to run a definition in a cluster. Raises ``ApiError`` where nobody may."""
    check_log_groups(teams, record, cluster, tenants)
    for group in sorted({group_of(container) for container in record.container_definitions} - {""}):
        if other_owner(teams, group, cluster):
            yield _to_write(arns, group)


def to_define(teams: Collection[str], arns: Arns, family: str, groups: Iterable[str]) -> Iterator[Need]:
    """Yield what it takes to name groups in a definition, which a schedule may run unasked."""
    own = [team for team in teams if is_named_after(team, family)]
    for group in sorted(set(groups) - {""}):
        if all(other_owner(teams, group, team) for team in own or [""]):
            yield _to_write(arns, group)


def _to_write(arns: Arns, group: str) -> Need:
    return Need("logs:PutLogEvents", arns.arn("logs", f"log-group:{group}:log-stream:"))
