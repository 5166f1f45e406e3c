"""Environment variables that grpcio's core reads at start-up. They must be set before ``grpc`` is imported.

A program that imports ``grpc`` before this package keeps the core's defaults, and variables that are
already set are left alone. Either case only costs performance.
"""

import os
import re
from collections.abc import MutableMapping
from importlib.machinery import PathFinder
from pathlib import Path

VERBOSITY = "GRPC_VERBOSITY"
EXPERIMENTS = "GRPC_EXPERIMENTS"

NO_EVENT_ENGINE = "-event_engine_client,-event_engine_listener"
"""Turns off the event engine, so the polling thread does the socket I/O, as in gRPC up to 1.7x. The engine
passes each readable socket to a thread pool: one message's round trip on a stream took 0.31 ms with it and
0.15 ms without, and twice the CPU time (grpcio 1.85.1, docs/concepts/decisions.md)."""

TESTED_FROM, TESTED_BELOW = (1, 80), (1, 86)
"""The grpcio releases that take ``NO_EVENT_ENGINE``. From 1.86, the listener always uses the engine."""


def apply(environ: MutableMapping[str, str] = os.environ, release: str = "") -> None:
    """Set those of grpcio's variables that are unset. ``release``: its version, if not the installed one."""
    # The core writes its own lines to standard error (refused connections, garbage on the
    # port). These are expected errors, which this project logs in its own format.
    environ.setdefault(VERBOSITY, "NONE")
    numbers = (release or _installed()).split(".")[:2]
    if not all(number.isdigit() for number in numbers):
        return
    if TESTED_FROM <= tuple(int(number) for number in numbers) < TESTED_BELOW:
        environ.setdefault(EXPERIMENTS, NO_EVENT_ENGINE)


def _installed() -> str:
    """Return the installed grpcio version, without the cost of importing it or ``importlib.metadata``."""
    spec = PathFinder.find_spec("grpc")
    if spec is None or spec.origin is None:
        return ""
    try:
        source = Path(spec.origin).with_name("_grpcio_metadata.py").read_text()
    except OSError:
        return ""
    version = re.search(r"[0-9]+(\.[0-9]+)+", source)
    return version[0] if version else ""
