"""Advice in a team's access-denied error: which resources of that kind it owns, and what to do. PURE."""

from collections.abc import Sequence
from fnmatch import fnmatchcase

from cluster.arn import Arn
from cluster.records.logs import log_prefixes
from synod.api.auth.policy.builtin import NAMESPACE_ENDINGS
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.tenants import cluster_of

_ASK = "ask an operator for a policy that allows this"
_NAMED = "named {0} or {0}-*"
_WITH_PATHS = "named {0}, {0}-* or {0}/*"
_OWNED = {
    "batch:*": f"Batch resources {_NAMED}",
    "cloudwatch:*": f"alarms and metric namespaces {_WITH_PATHS}",
    "ecs:task-definition/*": f"task definition families {_NAMED}",
    "elasticloadbalancing:*": f"target groups and load balancers {_NAMED}, with their listeners",
    "events:rule/*": f"rules on its own buses, and on the default bus those {_NAMED}",
    "events:*": f"event buses, connections and API destinations {_NAMED}",
    "iam:policy/*": f"policies {_NAMED}",
    "iam:role/*": f"roles {_NAMED}",
    "scheduler:*": f"schedule groups {_NAMED}, and such schedules in the default group",
    "secretsmanager:*": f"secrets {_WITH_PATHS}",
    "sqs:*": f"queues {_NAMED}",
    "ssm:*": "parameters named {0}, {0}-* or /{0}/*",
    "ec2:*": "VPCs, subnets and security groups that it created, whatever their names",
}
"""By an ARN's service and resource. The first match applies."""


def for_teams(teams: Sequence[str], need: Need) -> str:
    """Return the advice for a member of ``teams``, whose policies are silent on a need."""
    team, cluster, arn = teams[0], cluster_of(need), Arn.parse(need.resource)
    if cluster and not any(fnmatchcase(cluster, it) for it in teams):
        return (
            f"Team {team} owns only the cluster {team}: use that, or ask an operator for access to {cluster}"
        )
    if arn and (owned := _owned(team, arn)):
        return f"Team {team} owns the {owned}: use one of those, or {_ASK}"
    return f"Teams do not have this permission: {_ASK}"


def _owned(team: str, arn: Arn) -> str:
    if arn.service == "servicediscovery":
        names = ", ".join(f"{team}.{ending}" for ending in NAMESPACE_ENDINGS)
        return f"namespaces {names} and those below them"
    if arn.service == "logs":
        prefixes = " or ".join(filter(None, log_prefixes(team)))
        return f"log groups {_WITH_PATHS.format(team)}, also after {prefixes}"
    kind = f"{arn.service}:{arn.resource}"
    return next((text.format(team) for pattern, text in _OWNED.items() if fnmatchcase(kind, pattern)), "")
