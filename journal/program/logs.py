"""Structured logs: one event per line, as ``key=value`` pairs or JSON.

Events have short fixed names (``leader.elected``), and variable data goes in fields
(``node``, ``ballot``, ``slot``, ``revision``). An expected fault is a warning with
its reason in a field; a traceback in a log means a bug in Synod.
"""

import logging
import os
import sys
from contextlib import suppress
from typing import TextIO, cast

import structlog
from structlog.typing import FilteringBoundLogger, Processor

from journal.program import logfile

LEVELS = ("debug", "info", "warning", "error")
FORMATS = ("kv", "json")


class _Lossy:
    """A stream that drops what it cannot write, so that a full log disk does not kill the process."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        with suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        with suppress(OSError):
            self._stream.flush()


def configure(*, level: str = "info", form: str = "kv", stream: TextIO | None = None) -> None:
    """Set up the process's logs. Raises ValueError on an unknown level or form."""
    if level not in LEVELS:
        raise ValueError(f"log level {level!r} is not one of {', '.join(LEVELS)}")
    if form not in FORMATS:
        raise ValueError(f"log format {form!r} is not one of {', '.join(FORMATS)}")
    try:
        file, problem = None if stream else logfile.from_environment(os.environ), ""
    except ValueError as error:
        file, problem = None, str(error)
    render: Processor
    if form == "json":
        render = structlog.processors.JSONRenderer()
    else:
        render = structlog.processors.KeyValueRenderer(
            key_order=["timestamp", "level", "event"], drop_missing=True
        )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            render,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=(lambda *_: file)
        if file
        else structlog.PrintLoggerFactory(cast("TextIO", _Lossy(stream or sys.stderr))),
        cache_logger_on_first_use=False,
    )
    if problem:
        get_logger().error("log_file.unusable", reason=problem, instead="logging to standard error")


def get_logger(**fields: object) -> FilteringBoundLogger:
    """Return a logger whose every event carries ``fields``."""
    logger: FilteringBoundLogger = structlog.get_logger()
    return logger.bind(**fields)
