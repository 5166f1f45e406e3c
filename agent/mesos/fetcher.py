"""The fetcher: a program that fills a sandbox, running with the permissions of its task.

``python -I -S fetcher.py DIRECTORY``, with the files that ``agent.mesos.fetching`` describes. For a process
it starts as the agent's user, and becomes like the task before it reads a URI. It imports everything first:
the task's user may not be able to read Python. For a container it runs in one (``agent.mesos.kit``).
"""

import base64
import ctypes  # noqa: F401  (``isolation`` uses it)
import encodings.ascii
import encodings.cp437
import encodings.idna
import encodings.latin_1
import encodings.unicode_escape  # noqa: F401
import fcntl
import http.client
import json
import os
import re
import signal
import ssl
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib import error, parse, request

if __name__ == "__main__":  # with -I -S, only the standard library is on the path
    sys.path.append(str(Path(__file__).resolve().parents[2]))

from agent.mesos.unpack import Unfetchable, Writer
from agent.supervision.isolation import Refused, enter, join_network

ORDER, ALIVE, RESULT = "order", "alive", "result"
STALL_S = 60.0
"""How long a server may send nothing."""
SHOWN_MAX = 200
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*(?=:)")


def main(directory: str, certificates: str = "") -> int:
    """``certificates``: a file of authorities to trust besides those that the task sees."""
    _end_with_agent(f"{directory}/{ALIVE}")
    order = json.loads(Path(directory, ORDER).read_bytes())
    result = os.open(f"{directory}/{RESULT}", os.O_WRONLY)
    uri = order["downloads"][0]["uri"]

    def tell(why: str = "") -> None:
        os.ftruncate(result, 0)
        os.pwrite(result, f"{shown(uri)}\n{why}".encode(errors="replace"), 0)

    try:
        if "spec" in order:
            if order["network"] is not None:
                join_network(order["network"])
            enter(order["spec"])
            os.environ.update(order["spec"]["env"])
        writer = Writer(order["bytesMax"], order["filesMax"])
        for download in order["downloads"]:
            uri = download["uri"]
            tell()
            _fetch(download, writer, certificates)
    except Exception as failure:  # whatever a server or an archive makes a library raise
        tell(_why(failure))
        return 1
    return 0


def shown(uri: str) -> str:
    """Return a URI without its user, password and query, any of which may be a secret."""
    if not uri.startswith("/"):
        uri = re.sub(r"//[^/]*@", "//", uri, count=1)
        uri = re.sub(
            r"//[^/:\[]*:(?!\d+/).*@", "//", uri, count=1, flags=re.DOTALL
        )  # a password with a slash
        uri = re.split(r"[?#]", uri)[0]
    return ascii(uri[:SHOWN_MAX])[1:-1]


def _end_with_agent(path: str) -> None:
    """Exit as soon as the agent's end of a pipe is closed."""
    signal.signal(signal.SIGIO, lambda *_: os._exit(1))
    pipe = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    fcntl.fcntl(pipe, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)
    with suppress(BlockingIOError):
        os.read(pipe, 1)
        os._exit(1)


def _fetch(download: dict[str, Any], writer: Writer, certificates: str) -> None:
    uri = download["uri"].strip()
    scheme = found[0].lower() if (found := _SCHEME.match(uri)) else ""
    if scheme not in ("", "file", "http", "https"):
        raise Unfetchable("only local paths and file, http and https URIs are supported")
    url = parse.urlsplit(uri if scheme else "")
    path = parse.unquote(url.path) if scheme else uri
    name = download["outputFile"] or path.rpartition("/")[2]
    mode = 0o755 if download["executable"] else 0o644
    is_remote = scheme.startswith("http")
    if not is_remote and (not path.startswith("/") or url.netloc not in ("", "localhost")):
        raise Unfetchable("a local path must be absolute")
    if not name:
        raise Unfetchable("it does not end with a file's name: give an output file")
    if is_remote:
        with _get(url, certificates) as response:
            file = writer.file(name, response, mode)
            if response.length:
                raise Unfetchable(f"the server stopped {response.length} bytes early")
    else:
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as source:
            facts = os.fstat(source.fileno())
            if not stat.S_ISREG(facts.st_mode):
                raise Unfetchable("it is not a regular file")
            file = writer.file(name, source, mode | facts.st_mode & 0o111)
    if download["extract"] and not download["executable"]:
        writer.unpack(file)


def _get(url: parse.SplitResult, certificates: str) -> Any:
    """Return the response. Redirects lead only to HTTP and HTTPS, and without the credentials."""
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as ``journal.util.trust`` does, which the kit lacks
    if certificates:
        context.load_verify_locations(certificates)
    opener = request.OpenerDirector()
    for handler in (
        request.ProxyHandler(),
        request.HTTPHandler(),
        request.HTTPSHandler(context=context),
        request.HTTPRedirectHandler(),
        request.HTTPDefaultErrorHandler(),
        request.HTTPErrorProcessor(),
        request.UnknownHandler(),
    ):
        opener.add_handler(handler)
    credentials, _, host = url.netloc.rpartition("@")
    path, query = (parse.quote(part, safe="%/:=&?~+!$,;'@()*[]") for part in (url.path, url.query))
    asked = request.Request(parse.urlunsplit((url.scheme, host, path, query, "")))
    if credentials:
        pair = parse.unquote_to_bytes(credentials if ":" in credentials else f"{credentials}:")
        asked.add_unredirected_header("Authorization", f"Basic {base64.b64encode(pair).decode()}")
    return opener.open(asked, timeout=STALL_S)


def _why(failure: BaseException) -> str:
    """The libraries' texts about URLs quote them, so those are not used."""
    match failure:
        case error.HTTPError():
            return f"the server responded with status {failure.code}"
        case error.URLError(reason=OSError() as cause):
            return _why(cause)
        case ssl.SSLCertVerificationError():
            return f"the server's certificate is not trusted: {failure.verify_message}"
        case TimeoutError():
            return f"the server sent nothing for {STALL_S:g} s"
        case OSError(strerror=str(said)):
            return said
        case error.URLError() | http.client.InvalidURL() | ValueError():
            return "the URI, a redirect or a name in the archive is invalid"
        case http.client.HTTPException():
            return "the server's response is incomplete or invalid"
        case Unfetchable() | Refused():
            return str(failure)
    return (
        f"it cannot be unpacked: {str(failure).partition(chr(10))[0].rstrip(':') or type(failure).__name__}"
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
