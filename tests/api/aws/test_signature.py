"""Signatures, against AWS's public vectors and against requests that botocore signs."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from journal.http import Request
from synod.api.aws import signature
from synod.api.aws.errors import ApiError
from tests.api.aws.vectors import ACCESS_KEY, AT, HEADER, HOST, PRESIGNED, SCOPE, SECRET, Vector

NOW = datetime(2015, 8, 30, 12, 36, tzinfo=UTC).timestamp()


def request_of(vector: Vector) -> Request:
    """Return a vector's request, as the HTTP server reads it."""
    path, _, query = vector.target.encode().decode("latin-1").partition("?")
    headers = {"host": HOST, **vector.headers}
    if "X-Amz-Signature" not in query:
        headers["x-amz-date"] = AT
        signed = ";".join(sorted(headers))
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{SCOPE}, SignedHeaders={signed}, "
            f"Signature={vector.signature}"
        )
    return Request(vector.method, path, query, headers, vector.body)


def verify(request: Request, secret: str = SECRET, now: float = NOW) -> None:
    said = signature.read(request)
    assert said is not None
    signature.verify(said, request, secret, now)


def refusal(request: Request, secret: str = SECRET, now: float = NOW) -> str:
    with pytest.raises(ApiError) as raised:
        verify(request, secret, now)
    return f"{raised.value.code}: {raised.value.message}"


VANILLA = request_of(HEADER[0])


@pytest.mark.parametrize("vector", [*HEADER, PRESIGNED], ids=lambda vector: vector.name)
def test_public_vectors(vector: Vector) -> None:
    request = request_of(vector)
    verify(request)
    for changed in (
        replace(request, method="PUT"),
        replace(request, path=f"{request.path}x"),
        replace(request, query_string=f"{request.query_string}&x=y"),
        replace(request, body=request.body + b" "),
        replace(request, headers={**request.headers, "host": "example.com"}),
    ):
        assert "does not match" in refusal(changed)
    assert "does not match" in refusal(request, SECRET[:-1])


def test_time_is_bounded() -> None:
    verify(VANILLA, now=NOW + 300)
    verify(VANILLA, now=NOW - 300)
    assert refusal(VANILLA, now=NOW + 360) == (
        "InvalidSignatureException: Signature expired: 20150830T123600Z is now earlier than "
        "20150830T123700Z (20150830T124200Z - 5 min.)"
    )
    assert refusal(VANILLA, now=NOW - 360) == (
        "InvalidSignatureException: Signature not yet current: 20150830T123600Z is still later than "
        "20150830T123500Z (20150830T123000Z + 5 min.)"
    )
    presigned = request_of(PRESIGNED)
    verify(presigned, now=NOW + 3_600)
    assert "Signature expired" in refusal(presigned, now=NOW + 3_601)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"x-amz-target": "a.b"}, "'x-amz-target' must be a 'SignedHeader'"),
        ({"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}, "must be a 'SignedHeader'"),
        ({"x-amz-date": ""}, "requires existence of either a 'X-Amz-Date'"),
        ({"x-amz-date": "20150832T123600Z"}, "ISO-8601"),
        ({"x-amz-date": "20150831T000000Z"}, "Date in Credential scope does not match"),
        ({"authorization": "Basic YTpi"}, "Unsupported AWS 'algorithm': Basic."),
        ({"authorization": "AWS4-HMAC-SHA256 a"}, "'a' not a valid key=value pair (missing equal-sign)"),
        ({"authorization": "AWS4-HMAC-SHA256 Credential=a"}, "requires 'SignedHeaders' parameter. Authori"),
        (
            {"authorization": "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host, Signature=b"},
            "Credential must be",
        ),
        (
            {"authorization": f"AWS4-HMAC-SHA256 Credential=a/{SCOPE}, SignedHeaders=date, Signature=b"},
            "'host' must be a 'SignedHeader'",
        ),
    ],
)
def test_what_is_wrong_is_named(change: dict[str, str], why: str) -> None:
    now = NOW + 43_200 if "0831" in change.get("x-amz-date", "") else NOW
    assert why in refusal(replace(VANILLA, headers={**VANILLA.headers, **change}), now=now)


def test_a_body_must_be_what_its_hash_says() -> None:
    form = next(vector for vector in HEADER if vector.name == "post-x-www-form-urlencoded")
    said = refusal(replace(request_of(form), body=b"Param1=value2"))
    assert "'x-amz-content-sha256' header does not match" in said


def test_no_signature_is_none() -> None:
    assert signature.read(Request(headers={"host": HOST})) is None
    assert signature.read(Request(query_string="Not-X-Amz-Algorithm=AWS4-HMAC-SHA256")) is None
