"""The HTTP server that every process uses, for monitoring endpoints and for the API.

``messages`` defines requests and responses. PURE. ``server`` serves them, using h11 and trio. ``door``
accepts connections, with TLS or in plaintext. ``readers`` guards monitoring pages.
"""

from journal.http.door import Door
from journal.http.messages import TEXT, Reply, Request, Respond, json_reply, text
from journal.http.server import HttpServer, Limits, Page, by_path, listeners

__all__ = [
    "TEXT",
    "Door",
    "HttpServer",
    "Limits",
    "Page",
    "Reply",
    "Request",
    "Respond",
    "by_path",
    "json_reply",
    "listeners",
    "text",
]
