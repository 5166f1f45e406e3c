"""``python fork_server.py SOCKET CLIENT MODULE...`` forks Synod into the namespaces of each client."""

import gc
import marshal
import os
import runpy
import signal
import socket
import sys
from importlib import import_module
from pathlib import Path

from agent.supervision.isolation import call_libc
from journal.collector import load_calmly
from synod.cli.lean import import_libraries

HARNESS = runpy.run_path(str(Path(__file__).parents[2] / "harness/fork_server.py"))
"""By its path, because an installed Synod must not see the source tree."""


def accept(address):
    """Return a client's connection, in a new process for each."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        print("ready", flush=True)
        while True:
            client, _ = listener.accept()
            if (child := os.fork()) == 0:
                if os.fork():
                    os._exit(0)  # so that the server need not wait for the command
                return client
            client.close()
            os.waitpid(child, 0)


def enter(client):
    """Return only in a new process on the client's machine. This one reports its end."""
    request, descriptors, *_ = socket.recv_fds(client, HARNESS["REQUEST_BYTES_MAX"], 7)
    for namespace in descriptors[3:]:
        call_libc("setns", namespace, 0)
        os.close(namespace)
    if child := os.fork():
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # the machine may have lost its power
        client.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        os._exit(0)
    HARNESS["become"](descriptors[:3], new_session=True, **marshal.loads(request))
    client.send(b"%d" % os.getpid())


if __name__ == "__main__":
    load_calmly()
    import_libraries(["api"])
    import_module("synod.machine.foreground").SYNOD = (sys.argv[2],)
    for module in sys.argv[3:]:
        import_module(module)
    for service in import_module("synod.server.services").SERVICES:
        import_module("synod.api.aws.model").load(service.name, service.version)
    HARNESS["warm_up"]()
    gc.freeze()
    with accept(sys.argv[1]) as connection:
        enter(connection)
    HARNESS["run_and_exit"]("synod")
