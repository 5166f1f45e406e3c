"""Detects cross-site requests (CSRF): those that another site's page made a browser send. PURE.

A request that is trusted for where it comes from, or for a client certificate, proves nothing
about who wanted it: any page that the user opens can make the browser send one. A signature does prove it.
"""

import re

from journal.http.messages import Request

_FIXED_HOST = re.compile(r"(([a-z0-9.-]+\.)?localhost|[0-9.]*|\[[0-9a-f:.]+\])(:[0-9]+)?")
"""A Host header whose meaning no DNS server can change."""


def why_foreign(request: Request, *, is_local: bool) -> str:
    """Return why a request may be another site's; empty: it is not. ``is_local``: it came over loopback."""
    host, origin = request.headers.get("host", "").lower(), request.headers.get("origin")
    is_own = origin is None or origin.lower() in (f"http://{host}", f"https://{host}")
    if not is_own or request.headers.get("sec-fetch-site", "none") not in ("none", "same-origin"):
        return "Cross-origin requests are not allowed."
    # DNS rebinding: a site points its own name at 127.0.0.1. Browsers send Origin with all but GET and HEAD.
    may_be_browser = origin is not None or request.method in ("GET", "HEAD")
    if is_local and may_be_browser and not request.caller.is_tls and not _FIXED_HOST.fullmatch(host):
        return "Without an access key, address this API as localhost or by its IP address."
    return ""
