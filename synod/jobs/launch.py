"""The command line that starts a task's command or script. PURE.

A process starts in its copy of the job's files if its agent has made one, and else in the directory of the
job's file. That may be missing or closed to it, and many commands do not need it: then it stays in its own
empty one, and its log says why, as in Slurm.
"""

import shlex
from collections.abc import Sequence

from journal.util.lazy import dataclass

SHELL = ("/bin/sh", "-c")
_OUTLAST = (
    'trap stopping=1 TERM; stopping=; "$@"; code=$? tries=20; '
    'while kill -0 -1 2>/dev/null && { [ "$stopping" ] || [ $((tries -= 1)) -ge 0 ]; } && sleep 0.1; '
    "do :; done; exit $code"
)
KEEPER = (*SHELL, _OUTLAST, "sh")
"""Goes before a shell in a container, which ends with its first process. It does what a supervisor does for
a process: it outlasts the others, for 2 s or, after SIGTERM, until SIGKILL."""
SIGNAL_ALL = {"name": "TINI_KILL_PROCESS_GROUP", "value": "1"}
"""Has the engine's init process pass SIGTERM on to all of the command's process group."""
IN_CONTAINER = "/synod"
FILES_IN_CONTAINER = f"{IN_CONTAINER}/files"
SAVED = '"$synod_script"'
"""Where ``of_script`` has saved the script, as a word of the shell."""


@dataclass(frozen=True, slots=True)
class Script:
    name: str
    """Of its file, without a directory."""
    text: str
    arguments: tuple[str, ...] = ()
    prelude: str = ""
    """Shell commands that come before it."""
    setup: str = ""
    """Those that come first, while the task is still in its own directory."""
    launcher: str = ""
    """Words of the shell that come before its interpreter."""

    @property
    def start(self) -> str:
        """The words of the shell that come before its file."""
        return self.launcher + shlex.join(self.interpreter)

    @property
    def interpreter(self) -> list[str]:
        """The program and at most one argument, as Linux reads a shebang."""
        first = self.text.lstrip().partition("\n")[0]
        return (first[2:].strip().split(None, 1) if first.startswith("#!") else []) or ["/bin/sh"]


def is_shell(words: Sequence[str]) -> bool:
    """Say whether a command line starts a shell or its script, so that the image has one for ``KEEPER``."""
    program = words[0] if words else ""
    return program.rpartition("/")[2] in ("sh", "bash", "dash", "ash") or (
        "/" in program and program.endswith(".sh")  # a bare name may be a word for the image's entry point
    )


def enter(directory: str, *, is_required: bool, in_copy: str | None = None) -> str:
    """Return shell commands that change the directory, on one line so that the user's keep their numbers.

    ``in_copy``: the same directory, relative to that of the job's file.
    """
    quoted, then = shlex.quote(directory), "" if is_required else ": running in an empty directory"
    # Not every shell's cd says why it failed, and test -e cannot see below a closed directory.
    cause = (
        'case $(LC_ALL=C command -p ls -d "$1/." 2>&1) in '
        '*denied) why="the user of this task may not enter";; *) why="this machine has no";; esac'
    )
    note = f"""(set -- {quoted}; {cause}; printf '%s\\n' "synod: $why $1{then}" >&2)"""
    failed = f"{{ {note}; exit 1; }}" if is_required else note
    copy = "" if in_copy is None else f'[ "$SYNOD_FILES" ] && cd "$SYNOD_FILES/"{shlex.quote(in_copy)} || '
    return f"{copy}cd {quoted} 2>/dev/null || {failed}; "


def of_command(command: str | list[str], prelude: str) -> tuple[list[str], list[str]]:
    """Return the entry point and the command. ``prelude``: from ``enter``, or empty."""
    if isinstance(command, str):
        return [*SHELL], [prelude + command]
    return [*SHELL, f'{prelude}exec "$@"', "sh"] if prelude else [], command


def of_script(
    script: Script, prelude: str, *, has_own_tmp: bool, beside: str = ""
) -> tuple[list[str], list[str]]:
    """The same for a script. It is an argument, which the shell saves where it is removed with the task.

    ``beside``: from ``start_beside``, or empty.
    """
    file = f'"${{SYNOD_FILES:-{"/tmp" if has_own_tmp else "$PWD"}}}"/{shlex.quote(script.name)}'
    # Among the job's files it may be there already, with its mode and its time.
    save = (
        f'synod_script={file}; if [ ! -f {SAVED} ] || [ "$(cat {SAVED} && echo .)" != "$1." ]; then '
        f'[ ! -f {SAVED} ] || chmod u+w {SAVED}; printf %s "$1" >{SAVED} || exit; fi; shift; '
    )
    run = f'exec {script.start} {SAVED} "$@"'
    commands = save + script.setup + prelude + script.prelude + beside + run
    return [*SHELL, commands, "sh"], [script.text, *script.arguments]
