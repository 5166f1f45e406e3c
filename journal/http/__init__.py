"""The HTTP server of every process: for those who watch it, and for clients of the API.

``messages`` has what requests and replies are. PURE. ``server`` serves them, on h11 and trio; ``door`` lets
their senders in, by TLS or plain.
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
