"""The policy of a resource, such as a queue or a secret. Only its Deny statements count. PURE.

An Allow grants nothing: whoever may edit a queue must not get around the operator's policies for users.

Data of 0.2.0: a queue's policy may be any text, so any text can be read. A part of a Deny that cannot be
evaluated is assumed to match, and the refusal names that part.
"""

import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from cluster.arn import Arn
from cluster.iam import documents
from cluster.iam.documents import Condition, DocumentInvalid, Need, Statement, listed, or_match

_ANY = ("*",)
_ELEMENTS = ("Principal", "NotPrincipal", "Action", "NotAction", "Resource", "NotResource")
_OPERATOR = re.compile(r"(?:(?:Arn|String)(?P<negated>Not)?(?:Equals|Like)|Bool)(?P<if_exists>IfExists)?")
_ACCOUNT = re.compile(r"[0-9]{12}|[0-9]*[*?][0-9*?]*|\$\{aws:\w+Account\}")
_ARN_KEYS = ("aws:sourcearn", "aws:principalarn")
_ACCOUNT_KEYS = ("aws:sourceaccount", "aws:sourceowner", "aws:principalaccount")
_FLAG_KEYS = ("aws:securetransport", "aws:principalisawsservice")
_KEYS = (*_ARN_KEYS, *_ACCOUNT_KEYS, *_FLAG_KEYS, "aws:principalservicename")


class Denial(NamedTuple):
    """A Deny. Its principals, actions and resources are conditions on keys named after the elements."""

    statement: Statement
    doubts: tuple[str, ...]
    """The parts that cannot be evaluated, each with its place."""


def from_user(arn: str, *, is_tls: bool) -> dict[str, str]:
    """Return the context of a request by the root, a user or a task."""
    return {
        "Principal": f"AWS:{arn.rpartition(':')[2]}",
        "aws:principalarn": re.sub(r":sts:(:[^:]*):assumed-role/([^/]+)/.*", r":iam:\1:role/\2", arn),
        "aws:principalaccount": "",
        "aws:principalisawsservice": "false",
        "aws:securetransport": json.dumps(is_tls),
    }


def from_service(service: str, source: str) -> dict[str, str]:
    """Return the context of what a rule or a schedule sends. ``source``: the last part of its ARN."""
    return {
        "Principal": f"Service:{service}.amazonaws.com",
        "aws:principalservicename": f"{service}.amazonaws.com",
        "aws:sourcearn": str(Arn("aws", service, "", "", source)),
        "aws:sourceaccount": "",
        "aws:sourceowner": "",
        "aws:principalisawsservice": "true",
        "aws:securetransport": "true",
    }


def refusal(policy: str, need: Need) -> str:
    """Return why a policy denies a need, as the end of a sentence; "" if it does not."""
    need = need._replace(context={**need.context, "Action": need.action.lower(), "Resource": need.resource})
    for statement, doubts in read(policy):
        if statement.fits(need):
            assumed = f"; what cannot be evaluated is assumed to match ({doubts[0]})" if doubts else ""
            return f"with an explicit deny in a resource-based policy{assumed}"
    return ""


def warning(policy: str) -> str:
    """Return what to tell the author of a Deny that cannot be evaluated, as the end of a sentence."""
    return next((f"may deny more than intended: {it.doubts[0]}" for it in read(policy) if it.doubts), "")


def malformed(policy: str) -> str:
    """Return why a text does not have the form of a policy; "" if it does."""
    try:
        document = json.loads(policy)
        documents.check_object(document, documents.WHOLE, ("Version", "Id", "Statement"))
        for number, statement in enumerate(listed(document.get("Statement"))):
            documents.check_object(
                statement, f"Statement[{number}]", ("Sid", "Effect", "Condition", *_ELEMENTS)
            )
            if statement.get("Effect") not in ("Allow", "Deny"):
                return f"Statement[{number}].Effect: expected Allow or Deny"
    except (ValueError, RecursionError) as error:
        return str(error) if isinstance(error, DocumentInvalid) else "the document is not valid JSON"
    return ""


def is_public(policy: str) -> bool:
    """Say whether a well-formed policy has an Allow for every principal, without a condition."""
    return any(
        "NotPrincipal" in statement or "*" in listed(who.get("AWS") if isinstance(who, Mapping) else who)
        for statement in listed(json.loads(policy)["Statement"])
        if statement["Effect"] == "Allow" and not statement.get("Condition")
        for who in [statement.get("Principal")]
    )


@lru_cache(maxsize=1_000)
def read(policy: str) -> tuple[Denial, ...]:
    """Return the Deny statements of any text."""
    try:
        document = json.loads(policy or "{}")
        documents.check_object(document, documents.WHOLE, ("Version", "Id", "Statement"))
    except (ValueError, RecursionError) as error:
        why = str(error) if isinstance(error, DocumentInvalid) else "the document is not valid JSON"
        return (Denial(Statement(False, _ANY, _ANY), (why,)),)
    return tuple(
        _denial(statement, f"Statement[{number}]")
        for number, statement in enumerate(listed(document.get("Statement", [])))
        if not (isinstance(statement, Mapping) and statement.get("Effect") == "Allow")
    )


def _denial(given: Any, where: str) -> Denial:
    conditions: list[Condition] = []
    doubts: list[str] = []
    with or_match(doubts):
        documents.check_object(given, where, ("Sid", "Effect", "Condition", *_ELEMENTS))
        if given.get("Effect") != "Deny":
            doubts.append(f"{where}.Effect: expected Allow or Deny")
        for name in filter(given.__contains__, _ELEMENTS):
            with or_match(doubts):
                conditions.append(_element(name, given[name], f"{where}.{name}"))
        for operator, key, values in documents.tests_in(given.get("Condition", {}), f"{where}.Condition"):
            with or_match(doubts):
                conditions.append(_condition(operator, key, values, f"{where}.Condition"))
    return Denial(Statement(False, _ANY, _ANY, tuple(conditions)), tuple(doubts))


def _element(name: str, given: Any, where: str) -> Condition:
    key, is_negated = name.removeprefix("Not"), name.startswith("Not")
    if key == "Action":
        return Condition(key, documents.read_actions(given, where), is_negated)
    if key == "Resource":
        return Condition(key, documents.read_arns(given, where), is_negated)
    principals = {"AWS": given} if given == "*" else given
    documents.check_object(principals, where, ("AWS", "Service"))
    patterns = [
        _principal(text, place) if kind == "AWS" else f"Service:{text}"
        for kind, texts in principals.items()
        for place, text in documents.read_strings(texts, f"{where}.{kind}")
    ]
    if not patterns:
        raise DocumentInvalid(f"{where}: expected AWS or Service")
    if "AWS:root" in patterns and not is_negated:  # a Deny of an account covers its users and roles
        patterns.append("AWS:*")
    return Condition(key, tuple(patterns), is_negated)


def _condition(operator: str, key: str, given: Any, where: str) -> Condition:
    form, name = _OPERATOR.fullmatch(operator), key.lower()
    where = f"{where}.{documents.shown(operator)}.{documents.shown(key)}"
    keys = _FLAG_KEYS if operator.startswith("Bool") else _ARN_KEYS if operator.startswith("Arn") else _KEYS
    if name not in keys or not (form or operator == "Null"):
        raise DocumentInvalid(f"{where}: not supported")
    if form is None or name in _FLAG_KEYS:
        patterns = tuple(str(value).lower() for value in listed(given))
        if patterns not in (("true",), ("false",)):
            raise DocumentInvalid(f"{where}: expected true or false")
    elif name in _ARN_KEYS:
        patterns = tuple(_without_path(arn, where) for arn in documents.read_arns(given, where))
        if any(":sts:" in arn for arn in patterns):
            raise DocumentInvalid(f"{where}: expected the ARN of a role, not of a session")
    elif name in _ACCOUNT_KEYS:  # as in ARNs, any account means this cluster
        if given == [] or not all(_ACCOUNT.fullmatch(str(value)) for value in listed(given)):
            raise DocumentInvalid(f"{where}: expected an account of 12 digits")
        patterns = _ANY
    else:
        patterns = tuple(text for _, text in documents.read_strings(given, where))
    if form is None:  # Null asks whether the key is absent
        return Condition(name, _ANY, is_negated=patterns == ("true",), if_absent=patterns == ("true",))
    return Condition(name, patterns, bool(form["negated"]), bool(form["negated"] or form["if_exists"]))


def _principal(text: str, where: str) -> str:
    """Return a pattern for the ``Principal`` of ``from_user``. A role stands for all its sessions."""
    if re.fullmatch(r"[0-9]{12}", text):
        return "AWS:root"
    form = r"arn:[^:]*:(?:iam|sts)::[^:]*:(root|user/.+|role/(?P<role>.+)|assumed-role/.+/.+)"
    if arn := re.fullmatch(form, _without_path(text, where)):
        return f"AWS:assumed-role/{arn['role']}/*" if arn["role"] else f"AWS:{arn[1]}"
    if text != "*":
        raise DocumentInvalid(f'{where}: expected "*", an account, or the ARN of a user, a role or a session')
    return text


def _without_path(arn: str, where: str) -> str:
    """Drop an IAM path, except those of certificate holders: no other user or role has one here."""
    parts = re.fullmatch(r"((?:[^:]*:){5}(?:user/(?!(?:operator|reader)/[^/]+$)|role/)).*/(.*)", arn)
    if parts and not {"*", "?"}.isdisjoint(arn.removeprefix(parts[1])):
        raise DocumentInvalid(f"{where}: a path with a wildcard is not supported")
    return parts[1] + parts[2] if parts else arn
