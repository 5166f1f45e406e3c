"""The command line that starts a task's command or script. PURE.

A process starts in the directory of its job's file. A machine may not have that directory, and many commands
do not need it: there it stays in its own empty one, and its log says so, as in Slurm.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass

SHELL = ("/bin/sh", "-c")


@dataclass(frozen=True, slots=True)
class Script:
    name: str
    """Of its file, without a directory."""
    text: str

    @property
    def interpreter(self) -> list[str]:
        """The program and at most one argument, as Linux reads a shebang."""
        first = self.text.lstrip().partition("\n")[0]
        return (first[2:].strip().split(None, 1) if first.startswith("#!") else []) or ["/bin/sh"]


def enter(directory: str, *, is_required: bool) -> str:
    """Return shell commands that change the directory, on one line so that the user's keep their numbers."""
    if is_required:
        return f"cd {shlex.quote(directory)} || exit; "
    note = shlex.quote(f"synod: this machine has no {directory}: running in an empty directory")
    return f"cd {shlex.quote(directory)} 2>/dev/null || printf '%s\\n' {note} >&2; "


def of_command(command: str | list[str], prelude: str) -> tuple[list[str], list[str]]:
    """Return the entry point and the command. ``prelude``: from ``enter``, or empty."""
    if isinstance(command, str):
        return [*SHELL], [prelude + command]
    return [*SHELL, f'{prelude}exec "$@"', "sh"] if prelude else [], command


def of_script(script: Script, prelude: str, *, has_own_tmp: bool) -> tuple[list[str], list[str]]:
    """The same for a script. It is an argument, which the shell saves where it is removed with the task."""
    file = ("/tmp/" if has_own_tmp else '"$PWD"/') + shlex.quote(script.name)
    run = f'exec {shlex.join(script.interpreter)} "$2"'
    return [*SHELL, f'set -- "$1" {file}; printf %s "$1" >"$2" || exit; {prelude}{run}', "sh"], [script.text]
