"""The built-in policies, as documents. PURE."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Any

ADMIN, TEAM, READ_ONLY = "admin", "team", "read-only"
READY = (ADMIN, READ_ONLY)
"""Those that are whole without being told clusters."""

_READS = (
    *("ecs:Describe*", "ecs:List*", "ecs:GetTaskProtection", "ec2:DescribeInstances"),
    "elasticloadbalancing:Describe*",
    *("events:Describe*", "events:List*", "events:TestEventPattern", "scheduler:Get*", "scheduler:List*"),
    *("logs:Describe*", "logs:FilterLogEvents", "logs:GetLogEvents", "sqs:Get*", "sqs:List*"),
    *("secretsmanager:DescribeSecret", "secretsmanager:List*", "ssm:DescribeParameters", "ssm:List*"),
    *("servicediscovery:Get*", "servicediscovery:List*", "servicediscovery:Discover*"),
    "synod:DescribeJournal",
)
"""All that changes nothing and shows no secret."""
_SHARED = (
    *("ecs:ListClusters", "ecs:ListAccountSettings", "logs:DescribeLogGroups"),
    *("ecs:DescribeTaskDefinition", "ecs:ListTaskDefinitions", "ecs:ListTaskDefinitionFamilies"),
    *("elasticloadbalancing:Describe*", "scheduler:ListSchedule*", "sqs:ListQueues"),
    *("events:ListRule*", "events:ListEventBuses", "events:TestEventPattern"),
    *("secretsmanager:ListSecrets", "secretsmanager:GetRandomPassword", "ssm:DescribeParameters"),
    "secretsmanager:BatchGetSecretValue",  # each secret takes GetSecretValue besides
    *("servicediscovery:GetOperation", "servicediscovery:ListNamespaces", "servicediscovery:ListServices"),
)
"""What belongs to no cluster, and what every team may do."""
_IN_CLUSTER = ("cluster/", "container-instance/", "task/", "service")
_ON_FAMILIES = ("ecs:*TaskDefinition*", "ecs:TagResource", "ecs:UntagResource", "ecs:ListTagsForResource")
_NAMED = {
    "elasticloadbalancing:*": (
        "targetgroup/",
        *(
            f"{what}/{kind}/"
            for what in ("loadbalancer", "listener", "listener-rule")
            for kind in ("app", "net")
        ),
    ),
    "events:*": ("rule/", "api-destination/"),
    "iam:PassRole": ("role/",),
    "logs:*": ("log-group:", "log-group:/ecs/", "log-group:/aws/ecs/"),
    "secretsmanager:*": ("secret:",),
    "sqs:*": ("",),
    "ssm:*": ("parameter/",),
}
"""What a team may do to things that are named after its cluster, and what their ARNs have before the name."""
NAME_ENDINGS = ("", "-*", "/*", ":*", ".fifo")
"""What may follow a team's name in the names of its things."""
NAMESPACE_ENDINGS = ("internal", "local")


def ready(name: str) -> dict[str, Any]:
    """Return ``admin`` or ``read-only``."""
    return _document(_allow(("*",) if name == ADMIN else _READS))


def team(cluster: str, others: Sequence[str] = ()) -> dict[str, Any]:
    """Return what lets a team do everything in a cluster, and nothing in others. Its name may have a ``*``.

    What is in no cluster is a team's by its name: ``web``, ``web-api`` and ``web/api`` belong to ``web``.
    That goes for task definitions too: whoever adds a revision to a family decides what its users run next.
    ``others``: further clusters of the same user, where these families may run as well.
    """
    inside = _inside(cluster)
    families = list(_named("ecs", ("task-definition/",), cluster))
    return _document(
        _allow(("ecs:*",), *(f"arn:aws:ecs:*:*:{kind}*" for kind in _IN_CLUSTER)) | inside,
        _allow(("ecs:RunTask", "ecs:StartTask"), *families) | _inside(cluster, *others),
        _allow(("ecs:List*", "ecs:Describe*", "ecs:DiscoverPollEndpoint")) | inside,
        _names(cluster),
        _schedules(cluster),
        _allow(_SHARED),
        _allow(_ON_FAMILIES, *families),
        *(
            _allow((action,), *_named(action.partition(":")[0], starts, cluster))
            for action, starts in _NAMED.items()
        ),
    )


def owns_log_group(team: str, group: str) -> bool:
    """Say whether a log group is named after a team."""
    return any(_is_named(team, f"log-group:{group}", start) for start in _NAMED["logs:*"])


def owns_family(team: str, family: str) -> bool:
    return _is_named(team, family, "")


def _is_named(team: str, name: str, start: str) -> bool:
    return any(fnmatchcase(name, f"{start}{team}{end}") for end in ("", "-*", "/*", ":*"))


def _inside(*clusters: str) -> dict[str, Any]:
    return {
        "Condition": {"ArnLike": {"ecs:cluster": [f"arn:aws:ecs:*:*:cluster/{name}" for name in clusters]}}
    }


def _named(service: str, starts: Sequence[str], cluster: str) -> Iterator[str]:
    for start in starts:
        for end in NAME_ENDINGS:
            yield f"arn:aws:{service}:*:*:{start}{cluster}{end}"


def _names(cluster: str) -> dict[str, Any]:
    """Every container resolves a namespace, so a team's are where they hide no name of the internet."""
    arns = [
        f"arn:aws:servicediscovery:*:*:namespace/{start}{cluster}.{end}"
        for start in ("", "*.")
        for end in NAMESPACE_ENDINGS
    ]
    return _allow(("servicediscovery:*",)) | {"Condition": {"ArnLike": {"synod:Namespace": arns}}}


def _schedules(cluster: str) -> dict[str, Any]:
    """A schedule is a team's by its name or its group's. The group ``default`` is nobody's."""
    groups = () if fnmatchcase("default", cluster) else ("schedule/", "schedule-group/")
    return _allow(("scheduler:*",), *_named("scheduler", ("schedule/default/", *groups), cluster))


def _allow(actions: Sequence[str], *resources: str) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": list(actions), "Resource": list(resources or ("*",))}


def _document(*statements: dict[str, Any]) -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": list(statements)}
