"""Errors for calls to unsupported AWS services: the service's name, in its client's error format. PURE.

No model is loaded for them: anybody can send such a call, and botocore has hundreds.
"""

import re

from journal.http.messages import Request
from synod.api.aws.errors import shortened
from synod.api.aws.protocols import REST_JSON, REST_XML, S3, Protocol

S3_SERVICES = {"s3", "s3express", "s3-object-lambda"}
XML_SERVICES = {"route53", "cloudfront"}
S3_CONTROL_PATH = "/v20180820/"
"""S3 Control is signed for as S3, but has the errors of other XML services."""

_INSTEAD = {"ecs:ExecuteCommand": " Use `synod exec`."}
_IN_USER_AGENT = re.compile(r"\bapi/([\w-]{1,40})[#/]")
"""SDKs other than botocore name the service there."""


def not_supported(service: str, operation: str) -> str:
    call = f"{shortened(service)}:{shortened(operation)}" if service else shortened(operation)
    return f"{call} is not supported here.{_INSTEAD.get(call, '')}"


def is_from_sdk(request: Request) -> bool:
    """Say whether a request is an SDK's, or has a URL that one signed."""
    is_presigned = any(name in request.query_string for name in ("X-Amz-Credential=", "AWSAccessKeyId="))
    return is_presigned or "amz-sdk-invocation-id" in request.headers


def rest_call(request: Request, scope: str) -> tuple[Protocol, str]:
    """Return the protocol of a call by method and path, and its refusal. ``scope``: empty if unsigned."""
    named = _IN_USER_AGENT.search(request.headers.get("user-agent", ""))
    service = scope or (named[1].lower().replace("-", "") if named else "")
    what = f"The service {scope}" if scope else "A call by path without a SigV4 signature"
    why = f"{what} is not supported here ({shortened(f'{request.method} {request.path}')})."
    if service in XML_SERVICES or request.path.startswith(S3_CONTROL_PATH):
        return REST_XML, why
    # botocore's JSON clients read S3's errors too, by their header.
    return S3 if not service or service in S3_SERVICES else REST_JSON, why
