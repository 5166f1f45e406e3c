"""Finds the actions in a Deny that match nothing, so that it would not protect what its author meant.

An Allow is not checked: a mistake there grants nothing, which its author notices. Nor is a policy that is
stored already.
"""

import fnmatch
from collections.abc import Iterator, Mapping
from difflib import SequenceMatcher, get_close_matches
from functools import cache
from typing import Any

from cluster.iam.documents import listed
from synod.api.aws.model import operation_names, service_names

WITHOUT_OPERATION = {
    "application-autoscaling": "",
    "batch": "",
    "cloudwatch": "DeleteMetrics Link",
    "ec2": "",
    "ecs": "Poll PutSystemLogEvents StartTelemetrySession",
    "elasticloadbalancing": "SetWebAcl",
    "events": "InvokeApiDestination",
    "iam": "PassRole",
    "logs": """CreateLogDelivery DeleteLogDelivery GetLogDelivery Link ListLogDeliveries StopLiveTail Unmask
        UpdateLogDelivery""",
    "scheduler": "",
    "secretsmanager": "",
    "servicediscovery": "",
    "sqs": "",
    "ssm": "GetManifest ListInstanceAssociations UpdateInstanceAssociationStatus UpdateInstanceInformation",
    "sts": "GetServiceBearerToken SetContext SetSourceIdentity TagSession",
    "synod": """ChargeTeam CreatePool DeletePool DeleteQuota DescribeJournal DescribePool ListPools PutQuota
        ListBackups ManageBackups RegisterAddress ReleaseFromPool Reset ScalePool""",
}
"""The services that are served, with the actions that botocore lacks: Synod's own, and AWS's usual ones."""
_MODELS = {"elasticloadbalancing": ("elb", "elbv2"), "synod": ()}
"""Where botocore has other names for a service."""
_LOOKALIKES = ("sms", "ts", "wam")
"""Real services that botocore lacks, and whose names are one letter away from a served one."""


def mistake_in(document: Any) -> str:
    """Return the place of the first such action, and what is wrong with it; "" if there is none.

    Whatever else is wrong with the document is left to its reader.
    """
    statements = listed(document.get("Statement")) if isinstance(document, Mapping) else []
    for number, statement in enumerate(statements):
        if isinstance(statement, Mapping) and statement.get("Effect") == "Deny":
            for element in ("Action", "NotAction"):
                patterns = [text for text in listed(statement.get(element)) if isinstance(text, str)]
                if mistake := next(_mistakes(patterns), ""):
                    return f"Statement[{number}].{element}: {mistake}"
    return ""


def _mistakes(patterns: list[str]) -> Iterator[str]:
    lowered = [pattern.lower() for pattern in patterns]
    for pattern in dict.fromkeys(patterns):
        prefix, colon, name = pattern.lower().partition(":")
        if not colon:
            continue
        shown = repr(pattern[:80])
        services = fnmatch.filter(WITHOUT_OPERATION, prefix)
        if not services:
            if meant := _service_meant(prefix):
                yield f"{shown} names no service; did you mean {meant}?"
        elif not any(fnmatch.filter(_actions(service), name) for service in services):
            actions = _actions(services[0])
            close = get_close_matches(name[:80], actions, n=1)
            advice = f"did you mean {services[0]}:{actions[close[0]]}?" if close else "correct or remove it"
            yield f"{shown} matches no action; {advice}"
        elif prefix == "sqs":
            for single in _singles_of_batches(name):
                if not any(fnmatch.fnmatchcase(f"sqs:{single}", other) for other in lowered):
                    yield f"{shown} matches no action; a batch is checked as sqs:{_actions(prefix)[single]}"


def _singles_of_batches(pattern: str) -> list[str]:
    """If a pattern matches only batch operations of SQS, return the actions that they are checked as."""
    operations = fnmatch.filter(_actions("sqs"), pattern)
    are_batches = all(name.endswith("batch") for name in operations)
    return [name.removesuffix("batch") for name in operations if are_batches]


def _service_meant(prefix: str) -> str:
    """Return the served service that ``prefix`` is a mistake for; "" if it may be another of AWS's."""
    for service, models in _MODELS.items():
        if prefix in models:
            return service
    for service in WITHOUT_OPERATION:
        is_one_letter_away = abs(len(prefix) - len(service)) <= 1 and SequenceMatcher(
            None, prefix, service
        ).ratio() >= (len(service) - 1) / len(service)
        if is_one_letter_away and prefix not in (*service_names(), *_LOOKALIKES):
            return service
    return ""


@cache
def _actions(service: str) -> dict[str, str]:
    """Return a service's actions, by their names in lower case."""
    operations = (name for model in _MODELS.get(service, (service,)) for name in operation_names(model))
    return {name.lower(): name for name in (*operations, *WITHOUT_OPERATION[service].split())}
