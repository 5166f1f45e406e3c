"""A task for the demo and for chaos: an HTTP server that answers with its arguments and its task's id.

It is as unforgiving as can be: each request takes a moment, and SIGTERM ends it at once. Run as a file, with
nothing but the standard library, so that it starts quickly.
"""

import os
import socket
import sys
import threading
import time

BIND = os.environ.get("WEB_BIND", "127.0.0.1")
REQUEST_S = 0.02
WORK_S = float(os.environ.get("WORK_S", "0"))
"""CPU time that a request takes besides."""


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
        pass  # as health checks end


def main() -> None:
    body = " ".join([*sys.argv[1:], os.environ["SYNOD_TASK"]]).encode()
    with socket.create_server((BIND, int(os.environ["SYNOD_PORT_80"]))) as server:
        while True:
            threading.Thread(target=answer, args=(server.accept()[0], body), daemon=True).start()


if __name__ == "__main__":
    main()
