"""The console's static files. They contain no cluster data, so they are served without authentication."""

import hashlib
from functools import cache
from http import HTTPStatus
from pathlib import Path

from journal.http import Reply, text
from synod.api.core.routes import Visit

PATH = "/console/"
FOLDER = Path(__file__).with_name("static")
TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
"""With the last two, the browser refuses to turn any string into markup."""


async def serve(visit: Visit) -> Reply:
    request = visit.request
    if request.method not in ("GET", "HEAD"):
        return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
    if not request.path.startswith(PATH):
        return Reply(b"", HTTPStatus.FOUND, headers={"location": PATH})
    reply = _files().get(request.path.removeprefix(PATH) or "index.html")
    if reply is None:
        return text(f"not found: the console is at {PATH}", HTTPStatus.NOT_FOUND)
    if request.headers.get("if-none-match") == reply.headers["etag"]:
        return Reply(b"", HTTPStatus.NOT_MODIFIED, reply.content_type, reply.headers)
    return reply


@cache
def _files() -> dict[str, Reply]:
    """Return every file by name: no path of a request reaches the file system."""
    found = {}
    for file in FOLDER.rglob("*"):
        if file.suffix in TYPES:
            body = file.read_bytes()
            headers = {
                "content-security-policy": POLICY,
                "referrer-policy": "no-referrer",
                "cache-control": "no-cache",
                "etag": f'"{hashlib.sha256(body).hexdigest()[:32]}"',
            }
            kind = f"{TYPES[file.suffix]}; charset=utf-8"
            found[file.relative_to(FOLDER).as_posix()] = Reply(body, HTTPStatus.OK, kind, headers)
    return found
