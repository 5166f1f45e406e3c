"""ARNs, documents, pages and errors, as IAM writes them."""

import base64
import hashlib
import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from synod.api.aws.actions import mistake_in
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, shortened
from synod.api.core import calls
from synod.files.json_text import unique_names

Call = calls.Call[Arns]
Json = Mapping[str, Any]

AWS = "aws"
"""The account of AWS's managed policies."""
PAGE_MAX, PAGE_DEFAULT = 1_000, 100

_POLICY_ARN = re.compile(r"arn:[^:]*:iam::([^:]*):policy(/(?:[!-~]*/)?)([\w+=,.@-]{1,128})", re.ASCII)
_PRINCIPAL_ARN = re.compile(r"arn:[^:]*:iam::[^:]*:(role|user)/(?:[!-~]*/)?([\w+=,.@-]{1,64})", re.ASCII)


class PolicyName(NamedTuple):
    is_of_aws: bool
    path: str
    name: str


def read_policy_arn(arn: str, parameter: str = "PolicyArn") -> PolicyName:
    parts = _POLICY_ARN.fullmatch(arn)
    if parts is None:
        raise ApiError("InvalidInput", f"{parameter} {shortened(arn)} is not the ARN of a policy.")
    return PolicyName(parts[1] == AWS, parts[2], parts[3])


def read_principal_arn(arn: str) -> tuple[str, str]:
    """Return ``role`` or ``user``, and its name."""
    parts = _PRINCIPAL_ARN.fullmatch(arn)
    if parts is None:
        raise ApiError("InvalidInput", f"PolicySourceArn {shortened(arn)} is not a role's or a user's ARN.")
    return parts[1], parts[2]


def policy_arn(call: Call, reference: str) -> str:
    account, _, resource = reference.partition(":")
    return f"arn:aws:iam::{account or call.arns.account}:{resource}"


def unique_id(prefix: str, name: str, created_at: float) -> str:
    digest = hashlib.sha256(f"{name} {float(created_at)}".encode()).digest()
    return prefix + base64.b32encode(digest).decode()[:17]


def read_document(call: Call, parameter: str, characters_max: int) -> str:
    return compact(call.get(parameter), parameter, characters_max)


def read_policy(call: Call, characters_max: int) -> str:
    """Return the call's ``PolicyDocument``, unless a Deny in it would miss its aim."""
    text = read_document(call, "PolicyDocument", characters_max)
    if mistake := mistake_in(json.loads(text)):
        raise malformed(f"PolicyDocument: {mistake}")
    return text


def compact(given: str, parameter: str, characters_max: int) -> str:
    """Return a parameter's JSON without white space, which IAM's limits do not count."""
    try:
        document = json.loads(given, object_pairs_hook=unique_names)
        text = json.dumps(document, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
        text.encode()
    except (ValueError, RecursionError) as error:
        raise malformed(f"{parameter} is not valid JSON: {shortened(str(error))}") from None
    if len(text) > characters_max:
        raise over_limit(f"{parameter} can have at most {characters_max} characters, not {len(text)}.")
    return text


def encoded(text: str) -> str:
    return quote(text, safe="")


def page[T](
    call: Call, member: str, items: Iterable[T], key: Callable[[T], str] = str, *, descending: bool = False
) -> Json:
    """Return the response that has one page of ``items`` as ``member``."""
    shown, more = call.paginate(items, key, most=PAGE_MAX, usual=PAGE_DEFAULT, descending=descending)
    return {member: shown, "IsTruncated": any(more.values()), **more}


def malformed(message: str) -> ApiError:
    return ApiError("MalformedPolicyDocument", message)


def missing(what: str) -> ApiError:
    return ApiError("NoSuchEntity", f"{what} cannot be found.", status=404)


def exists(what: str) -> ApiError:
    return ApiError("EntityAlreadyExists", f"{what} already exists.", status=409)


def in_use(message: str) -> ApiError:
    return ApiError("DeleteConflict", message, status=409)


def over_limit(message: str) -> ApiError:
    return ApiError("LimitExceeded", message, status=409)
