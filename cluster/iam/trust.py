"""A role's trust policy. PURE.

Only tasks assume roles here, so a trust policy decides one thing: whether they may. Statements about other
principals are accepted and admit nobody. One about tasks that cannot be evaluated is refused.
"""

from typing import Any

from cluster.arn import Arn
from cluster.iam import documents
from cluster.iam.containment import covers
from cluster.iam.documents import DocumentInvalid

TASKS = "ecs-tasks.amazonaws.com"
OF_TASKS = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Principal": {"Service": TASKS}, "Action": "sts:AssumeRole"}],
}


def admits_tasks(document: Any, account: str) -> bool:
    """Raises ``DocumentInvalid``."""
    effects = set()
    for where, given in documents.statements_in(document):
        documents.check_object(given, where, ("Sid", "Effect", "Principal", "Action", "Condition"))
        allows = documents.read_effect(given, where)
        actions = documents.read_actions(given.get("Action"), f"{where}.Action")
        is_of_tasks = _names_tasks(given.get("Principal"), f"{where}.Principal")
        if is_of_tasks and any(covers(action, "sts:assumerole") for action in actions):
            _check_conditions(given.get("Condition", {}), f"{where}.Condition", account)
            effects.add(allows)
    return effects == {True}


def _names_tasks(given: Any, where: str) -> bool:
    principals = {"AWS": given} if given == "*" else given
    documents.check_object(principals, where, ("AWS", "Service", "Federated"))
    named = {
        (kind, text)
        for kind, texts in principals.items()
        for _, text in documents.read_strings(texts, f"{where}.{kind}")
    }
    if not named or any(kind == "Service" and "*" in text for kind, text in named):
        raise DocumentInvalid(f'{where}: expected a principal such as {{"Service": "{TASKS}"}}')
    return not named.isdisjoint({("AWS", "*"), ("Service", TASKS)})


def _check_conditions(given: Any, where: str, account: str) -> None:
    for operator, key, values in documents.tests_in(given, where):
        test = operator.removesuffix("IfExists"), key.lower()
        if not any(_holds_for_every_task(*test, str(value), account) for value in documents.listed(values)):
            raise DocumentInvalid(
                f"{where}.{documents.shown(operator)}.{documents.shown(key)}: not supported; expected"
                f" aws:SourceAccount equal to {account}, or aws:SourceArn like arn:aws:ecs:REGION:{account}:*"
            )


def _holds_for_every_task(operator: str, key: str, value: str, account: str) -> bool:
    if key == "aws:sourceaccount":
        return operator in ("StringEquals", "StringLike") and value == account
    arn = Arn.parse(value)
    if key != "aws:sourcearn" or operator not in (*documents.CONDITIONS, "StringLike") or arn is None:
        return False
    return covers(value, f"arn:aws:ecs:{arn.region}:{account}:*")
