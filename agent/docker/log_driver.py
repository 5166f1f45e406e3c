"""Chooses a container's Docker log driver and log size limits."""

from collections.abc import Mapping
from dataclasses import field
from typing import Any

from agent.process.spec import LogLimits
from cluster.records import LogConfiguration
from cluster.records.logs import AWSLOGS
from journal.util.lazy import dataclass

JSON_FILE = "json-file"
"""The one driver whose files grow without a limit by default."""
LOCAL = "local"
"""The driver that keeps bytes. ``json-file`` destroys a character that falls between two parts of a line."""


@dataclass(frozen=True, slots=True)
class LogDefaults:
    """What holds where a definition says nothing."""

    limits: LogLimits = field(default_factory=LogLimits)
    driver: str = JSON_FILE
    """The engine's default."""
    has_local: bool = True
    """Whether the engine has the driver ``local``."""


def log_config(
    logs: LogConfiguration | None, defaults: LogDefaults | None = None, *, has_terminal: bool = False
) -> dict[str, Any]:
    """Return ``LogConfig``; empty: the engine's own default.

    What goes to ``awslogs`` waits in the engine's files for the agent to collect it. They are written in
    blocking mode: a local file holds no container up, and the other mode drops lines without a trace.
    Their driver is ``local``, except with a terminal: there the engine sends no frames, and some versions of
    ``local`` omit the end of a long line, so nothing would show where the next one begins.
    """
    defaults = defaults or LogDefaults()
    if logs is None:
        return _bounded(defaults.limits, {}) if defaults.driver == JSON_FILE else {}
    if logs.log_driver == AWSLOGS:
        driver = LOCAL if defaults.has_local and not has_terminal else JSON_FILE
        return _bounded(defaults.limits.of_buffer(), {"mode": "blocking", "compress": "false"}, driver)
    if logs.log_driver == JSON_FILE:
        return _bounded(defaults.limits, logs.options)
    return {"Type": logs.log_driver, "Config": dict(logs.options)}


def _bounded(limits: LogLimits, options: Mapping[str, str], driver: str = JSON_FILE) -> dict[str, Any]:
    bounds = {"max-size": str(limits.bytes_max), "max-file": str(limits.files_max)}
    return {"Type": driver, "Config": {**bounds, **options}}
