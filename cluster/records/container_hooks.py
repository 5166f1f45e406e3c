"""A container's drain step and idle probe: commands that its agent runs inside it. PURE.

They are Docker labels, because ECS's definitions have no field for them. Both runtimes act on them, and only
an agent that knows them gets such a task (``cluster.fit.demands``).

A longer ``stopTimeout`` is no substitute for a drain step: SIGTERM goes to the whole process group, and some
programs, such as Spark's worker, do not exit once they have drained.
"""

import json
from collections.abc import Mapping

from journal.util.lazy import dataclass

DRAIN_LABEL, DRAIN_TIMEOUT_LABEL = "io.synod.drain", "io.synod.drain.timeout"
IDLE_LABEL, IDLE_INTERVAL_LABEL = "io.synod.idle", "io.synod.idle.interval"
HOOK_LABELS = (DRAIN_LABEL, DRAIN_TIMEOUT_LABEL, IDLE_LABEL, IDLE_INTERVAL_LABEL)
DRAIN_TIMEOUT_S_DEFAULT = 120
IDLE_INTERVAL_S_DEFAULT = 10
HOOK_S_MAX = 3_600
"""The longest time limit of a drain step, and the longest interval of an idle probe."""
DRAIN_ON_NOTICE_S_MAX = 120
"""Of a task that is preempted or given up: the room is owed to other work."""
HOOK_CHARACTERS_MAX = 16_384


@dataclass(frozen=True, slots=True)
class Hook:
    command: tuple[str, ...]
    seconds: int
    """A drain step's time limit; an idle probe's interval."""


def drain_step(labels: Mapping[str, str]) -> Hook | None:
    """Raises ``ValueError``, unless the labels are those of a checked record."""
    return _hook(labels, DRAIN_LABEL, DRAIN_TIMEOUT_LABEL, DRAIN_TIMEOUT_S_DEFAULT)


def idle_probe(labels: Mapping[str, str]) -> Hook | None:
    """Raises ``ValueError``, unless the labels are those of a checked record."""
    return _hook(labels, IDLE_LABEL, IDLE_INTERVAL_LABEL, IDLE_INTERVAL_S_DEFAULT)


def has_hooks(labels: Mapping[str, str]) -> bool:
    return DRAIN_LABEL in labels or IDLE_LABEL in labels


def hooks_problem(labels: Mapping[str, str]) -> str | None:
    for name in labels:
        if name.lower().startswith((DRAIN_LABEL, IDLE_LABEL)) and name not in HOOK_LABELS:
            return f"label {name[:60]!r} is unknown; expected one of {', '.join(HOOK_LABELS)}"
    try:
        drain_step(labels)
        idle_probe(labels)
    except ValueError as error:
        return str(error)
    return None


def _hook(labels: Mapping[str, str], name: str, time_name: str, default_s: int) -> Hook | None:
    if name not in labels:
        if time_name in labels:
            raise ValueError(f"label {time_name} has no effect without {name}")
        return None
    text = labels.get(time_name, str(default_s))
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 1 <= int(text) <= HOOK_S_MAX):
        raise ValueError(f"label {time_name}: expected seconds from 1 to {HOOK_S_MAX}, got {text[:60]!r}")
    return Hook(_command(name, labels[name]), int(text))


def _command(name: str, text: str) -> tuple[str, ...]:
    """As in a Dockerfile: a JSON list of strings is run as it is, anything else by a shell."""
    if len(text) > HOOK_CHARACTERS_MAX:
        raise ValueError(f"label {name} has over {HOOK_CHARACTERS_MAX} characters")
    try:
        words = json.loads(text) if text.lstrip().startswith("[") else None
    except ValueError, RecursionError:
        words = None  # `[ -e file ]` is a command
    if words is None:
        words = ["/bin/sh", "-c", text] if text.strip() else []
    if not words or not all(isinstance(word, str) and _can_be_argument(word) for word in words):
        raise ValueError(f"label {name}: expected a command or a JSON list of strings, got {text[:60]!r}")
    return tuple(words)


def _can_be_argument(word: str) -> bool:
    return "\0" not in word and word == word.encode(errors="replace").decode()
