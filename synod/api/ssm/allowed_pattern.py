"""Checks a value against its ``AllowedPattern``, which means what it means to ``re.fullmatch``.

The linear-time matcher decides where it can. What it cannot (back references, conditional and atomic groups,
possessive repeats, huge repetitions) goes to ``re`` in a child process with a limit on its CPU time, because
``re`` cannot be interrupted and holds the GIL.
"""

import json
import signal
import subprocess
import sys

import trio

from cluster.query.automaton import Budget, BudgetSpent, PatternInvalid
from cluster.query.regex import allows
from synod.api.aws.errors import ApiError, server, translate

CPU_S_MAX = 1.0
MEMORY_BYTES_MAX = 256 * 1024 * 1024
CHILDREN_MAX = 2
INVALID = "InvalidAllowedPatternException"

_CHILD = f"""
import json, re, resource, signal, sys
pattern, value = json.load(sys.stdin)
resource.setrlimit(resource.RLIMIT_DATA, ({MEMORY_BYTES_MAX}, {MEMORY_BYTES_MAX}))
signal.setitimer(signal.ITIMER_PROF, {CPU_S_MAX})
try:
    result = re.fullmatch(pattern, value) is not None
except Exception as error:
    result = str(error) or "it needs too much memory"
json.dump(result, sys.stdout)
"""
"""Prints whether the value matches, or why the pattern is invalid. SIGPROF ends it when its time is up."""

_children = trio.CapacityLimiter(CHILDREN_MAX)


async def check(pattern: str, value: str) -> None:
    """Raise ``ApiError`` unless the whole value matches."""
    try:
        is_allowed = allows(pattern, value, Budget())
    except BudgetSpent, PatternInvalid:
        is_allowed = await _backtrack(pattern, value)
    if not is_allowed:
        raise ApiError(
            "ParameterPatternMismatchException",
            f"Parameter value, cannot be validated against allowedPattern: {pattern}",
        )


async def _backtrack(pattern: str, value: str) -> bool:
    """The value may be a secret, so it goes through a pipe and not into the arguments."""
    with translate(OSError, server, "AllowedPattern could not be checked: {}"):
        async with _children:
            child = await trio.run_process(
                [sys.executable, "-I", "-S", "-c", _CHILD],
                stdin=json.dumps([pattern, value]).encode(),
                capture_stdout=True,
                stderr=subprocess.DEVNULL,
                check=False,
            )
    if child.returncode == -signal.SIGPROF:
        why = f"matching takes more than {CPU_S_MAX:g} s of CPU time; use a simpler pattern"
        raise ApiError(INVALID, f"AllowedPattern: {why}.")
    if child.returncode:
        raise server(f"AllowedPattern could not be checked: the matcher exited with {child.returncode}.")
    result: bool | str = json.loads(child.stdout)
    if isinstance(result, str):
        raise ApiError(INVALID, f"The syntax of the allowedPattern parameter is invalid: {result}.")
    return result
