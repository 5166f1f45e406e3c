"""One request to a webhook: a CloudEvent, signed according to the Standard Webhooks specification.

The URL and the headers are ours, an operator's or an administrator's.
What users wrote is in the body alone.
"""

import base64
import hmac
import re
import ssl
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

import httpx
import trio

from cluster.records.events import Endpoint
from journal.util.trust import outside_context
from synod.api.events import addresses, documents
from synod.api.events.retries import Undelivered

TIMEOUT_S = 15.0
CONNECT_TIMEOUT_S = 5.0
WAIT_S_MAX = 3_600
RETRIED = frozenset({401, 407, 408, 409, 429})
"""Besides 5xx."""


def cloud_event(event: Mapping[str, Any]) -> str:
    subject = {"subject": event["resources"][0]} if any(event["resources"][:1]) else {}
    return documents.dump(
        {
            "specversion": "1.0",
            "id": event["id"],
            "source": event["source"],
            "type": event["detail-type"],
            **subject,
            "time": event["time"],
            "position": event["position"],
            "datacontenttype": "application/json",
            "data": event["detail"],
        }
    )


def signed(key: bytes, message_id: str, now: float, body: bytes) -> dict[str, str]:
    """Return the headers by which a receiver knows that a body is ours, and new."""
    digest = hmac.digest(key, f"{message_id}.{int(now)}.".encode() + body, "sha256")
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(int(now)),
        "webhook-signature": f"v1,{base64.b64encode(digest).decode()}",
    }


async def post(
    endpoint: Endpoint, headers: Mapping[str, str], body: bytes, networks: Sequence[str], own: Collection[str]
) -> None:
    """Send a body. Raises ``Undelivered``, whose text has nothing of the URL's path or the answer's body."""
    try:
        url = httpx.URL(endpoint.url)
        with trio.fail_after(TIMEOUT_S):
            *others, last = await _allowed_addresses(url, networks, own)
            for address in others:
                with suppress(httpx.ConnectError, httpx.ConnectTimeout):
                    return await _post_to(address, endpoint.method, url, headers, body)
            return await _post_to(last, endpoint.method, url, headers, body)
    except trio.TooSlowError, httpx.TimeoutException:
        raise Undelivered("the webhook timed out") from None
    except (httpx.ConnectError, OSError) as error:
        raise Undelivered(f"cannot connect: {_cause(error)}") from None
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        raise Undelivered(f"no HTTP response ({type(error).__name__})") from None


def _cause(error: BaseException) -> str:
    """A certificate that is not trusted is wrapped in several errors that say nothing."""
    inner = error.__cause__ or error.__context__
    return str(error) or (_cause(inner) if inner else type(error).__name__)


async def _allowed_addresses(url: httpx.URL, networks: Sequence[str], own: Collection[str]) -> list[str]:
    found = await trio.socket.getaddrinfo(url.raw_host, None, type=trio.socket.SOCK_STREAM)
    refusals = {str(place[0]): addresses.refusal(str(place[0]), networks, own) for *_, place in found}
    allowed = [address for address, why in refusals.items() if not why]
    if not allowed:
        raise Undelivered("; ".join(refusals.values()), is_final=True)
    return allowed


@cache
def _trust() -> ssl.SSLContext:
    return outside_context()


async def _post_to(
    address: str, method: str, url: httpx.URL, headers: Mapping[str, str], body: bytes
) -> None:
    """A bare transport follows no redirect, takes no proxy from the environment, and logs no URL."""
    request = httpx.Request(
        method,
        url.copy_with(host=address),
        headers={**headers, "host": url.netloc.decode(), "user-agent": "synod"},
        content=body,
        extensions={"sni_hostname": url.raw_host.decode(), "timeout": {"connect": CONNECT_TIMEOUT_S}},
    )
    async with httpx.AsyncHTTPTransport(verify=_trust()) as transport:
        response = await transport.handle_async_request(request)
        await response.aclose()
    status, asked = response.status_code, response.headers.get("retry-after", "")
    if not response.is_success:
        wait_s = min(int(asked), WAIT_S_MAX) if re.fullmatch(r"[0-9]{1,9}", asked) else 0
        is_final = status < 500 and status not in RETRIED
        raise Undelivered(f"the webhook returned {status}", is_final=is_final, wait_s=wait_s)
