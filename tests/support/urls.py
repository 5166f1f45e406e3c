"""Reading a URL of a server that the test has started."""

from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener


def read_url(url, data=None, headers=(), *, timeout_s=30.0, context=None) -> bytes:
    """Return the response's body, without a proxy. ``data`` makes it a POST. Raises ``OSError``."""
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
    try:
        with opener.open(Request(url, data, dict(headers)), timeout=timeout_s) as response:
            return response.read()
    except HTTPError as error:
        error.close()  # it holds the connection, and a test that polls drops it
        raise
