"""Imports what one of Synod's programs needs, once, and forks a process for each request: see ``forks``.

``python fork_server.py synod PROGRAM MODULE...`` reads requests from its standard input, a Unix socket.
"""

import atexit
import gc
import itertools
import json
import os
import runpy
import socket
import sys
import threading
from contextlib import suppress
from importlib import import_module

from journal.collector import load_calmly
from synod.cli.lean import import_libraries

REQUEST_BYTES_MAX = 1 << 20
FORKS_BEFORE_WARMING = 4
"""Warming up costs about as much as it saves so many processes."""


def serve():
    """Return only in a new process, which is then set up as its request says: the module to run."""
    with socket.socket(fileno=os.dup(0)) as requests:
        requests.send(b"ready")
        for forks in itertools.count():
            if forks == FORKS_BEFORE_WARMING:
                warm_up()
            gc.freeze()  # a collection writes to every object, so each fork would copy all this memory
            request, descriptors, *_ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            if (middle := os.fork()) == 0:
                if os.fork():
                    os._exit(0)  # the orphan becomes a child of the test
                settings = json.loads(request)
                module = settings.pop("module")
                become(descriptors, **settings)
                requests.send(b"%d" % os.getpid())
                return module
            os.waitpid(middle, 0)
            for descriptor in descriptors:
                os.close(descriptor)
            requests.send(b"0")  # it is adopted
    return None


def become(descriptors, arguments, directory, environment, new_session):
    if new_session:
        os.setsid()
    os.chdir(directory)
    grpc_settings = {name: value for name, value in os.environ.items() if name.startswith("GRPC_")}
    os.environ.clear()
    os.environ.update(grpc_settings | environment)
    sys.argv[1:] = arguments
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        old = getattr(sys, name)  # it remembers what kind of file it was opened on
        stream = os.fdopen(
            number, old.mode, encoding=old.encoding, errors=old.errors, newline="\n", closefd=False
        )
        stream.reconfigure(line_buffering=name == "stderr" or stream.isatty())
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def warm_up():
    """Generate the methods of dataclasses that ``journal.util.lazy`` would leave to each fork."""
    for module in list(sys.modules.values()):
        for value in list(vars(module).values()) if module else ():
            if type(value) is type and "__dataclass_fields__" in vars(value):
                _ = value.__init__, value.__dataclass_fields__


def run_and_exit(module):
    """End as Python does, but free nothing: that would first copy most of the server's memory."""
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as ended:
        if not isinstance(ended.code, int):
            raise
        threading._shutdown()
        atexit._run_exitfuncs()
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(ended.code)
        raise  # Python reports a stream that it cannot flush


if __name__ == "__main__":
    load_calmly()
    import_libraries(sys.argv[2:3])
    for module in sys.argv[3:]:
        import_module(module)
    if sys.argv[2] == "api":
        for service in import_module("synod.server.services").SERVICES:
            import_module("synod.api.aws.model").load(service.name, service.version)
    run_and_exit(serve())
