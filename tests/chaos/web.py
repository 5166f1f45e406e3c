"""A task for the demo and for chaos runs: an HTTP server that responds with its arguments and its task id.

It deliberately has no graceful shutdown: each request takes a moment, and SIGTERM kills it at once. It runs
as a script and uses only the standard library, so that it starts quickly.
"""

import os
import socket
import sys
import threading
import time

BIND = os.environ.get("WEB_BIND", "127.0.0.1")
REQUEST_S = 0.02
WORK_S = float(os.environ.get("WORK_S", "0"))
"""Additional CPU time spent on each request."""


def answer(connection: socket.socket, body: bytes) -> None:
    try:
        with connection, connection.makefile("rb") as lines:
            for line in lines:
                if line == b"\r\n":
                    time.sleep(REQUEST_S)
                    busy_until = time.thread_time() + WORK_S
                    while time.thread_time() < busy_until:
                        pass
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
    except ConnectionError:
        pass  # health checks end this way


def main() -> None:
    body = " ".join([*sys.argv[1:], os.environ["SYNOD_TASK"]]).encode()
    with socket.create_server((BIND, int(os.environ["SYNOD_PORT_80"]))) as server:
        while True:
            threading.Thread(target=answer, args=(server.accept()[0], body), daemon=True).start()


if __name__ == "__main__":
    main()
