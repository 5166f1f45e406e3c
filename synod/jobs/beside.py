"""Shell commands that start a script as if it were run from its own file. PURE.

Scripts find their neighbours, and the place for their results, by their own path. So on a machine that has
the script's directory, that path must lead there. Running the file itself is not enough: it may be edited
while the task waits or runs, as by a loop that rewrites and submits it, and shells read it line by line.

A shell or Python therefore reads the submitted text and is told the file's path. An interpreter that reads a
whole file at once gets the file, if that is unchanged. All else runs as a hidden file in the directory.
"""

import posixpath
import re
import shlex

from synod.jobs.launch import SAVED, Script

_POSIX_SHELLS = ("sh", "dash", "ash", "bash")
_PYTHON = re.compile(r"(python|pypy)[0-9.]*t?")
_READS_WHOLE = re.compile(r"(perl|ruby|node|nodejs|deno|bun|php|[gm]?awk|lua|luajit|tclsh|julia|uv)[0-9.]*")
"""Interpreters that have read all of a script before they run any of it."""
_OWN_PATH = re.compile(r"\$\{?(?:0|BASH_SOURCE)")
_MOVE = re.compile(r"(?m)(?:^|[;&|{]|then|do)[ \t]*+(?:cd|pushd)\b[^\n;&|]*+")
"""A change of directory that is not the start of a subshell."""
_PATH_ONLY = re.compile(r"\b(?:dirname|basename) [^\n;|&)]*+|\$\{(?:0|BASH_SOURCE(?:\[0])?)[#%]")
_AS_MAIN = """\
import os, sys
with open(sys.argv[1], "rb") as saved: code = compile(saved.read(), sys.argv[2], "exec")
del sys.argv[:2]
__file__ = sys.argv[0]
if sys.path[0] == "": sys.path[0] = os.path.dirname(os.path.realpath(__file__))
del os, sys, saved
exec(globals().pop("code"))"""
"""Python that runs its first argument as the file that its second names."""


def start_beside(script: Script, directory: str, *, starts_there: bool) -> str:
    """Return commands that run a saved script in ``directory``, or go on if the task cannot use that.

    ``starts_there``: whether it is the task's working directory too.
    """
    interpreter, original = script.start, posixpath.join(directory, script.name)
    is_unchanged = f"cmp -s {SAVED} {shlex.quote(original)} 2>/dev/null"
    # The name keeps its suffix, by which Node and others choose a language. The traps outlast a stop.
    hidden = (
        f'synod_copy={shlex.quote(directory)}/".synod-$SYNOD_TASK-"{shlex.quote(script.name[-200:])}; '
        f'if (umask 077; cat {SAVED} >"$synod_copy" && chmod u+x "$synod_copy") 2>/dev/null; then '
        f"""trap 'rm -f "$synod_copy"' EXIT; trap : HUP INT TERM; """
        f'{interpreter} "$synod_copy" "$@"; exit; fi; rm -f "$synod_copy" 2>/dev/null; '
    )
    if renamed := _under_name(script, original, starts_there=starts_there):
        start = f"{is_unchanged} || {{ {hidden}}}; " * _may_read_itself(script) + f"{renamed}; "
    else:
        note = f"synod: {original} has changed, and its directory is read-only: running a copy elsewhere"
        itself = f'{is_unchanged} && exec {interpreter} {shlex.quote(original)} "$@"; '
        start = itself + hidden if _READS_WHOLE.fullmatch(program_of(script)) else hidden + itself
        start += f"printf '%s\\n' {shlex.quote(note)} >&2; "
    return f'if [ -z "$SYNOD_FILES" ] && [ -d {shlex.quote(directory)}/. ]; then {start}fi; '


def _under_name(script: Script, original: str, *, starts_there: bool) -> str:
    """Return a command that runs the saved text under the path ``original``; "" if its language has none."""
    words = " ".join(script.interpreter).split()
    program, interpreter, path = program_of(script), script.start, shlex.quote(original)
    if "-" in words or "--" in words:  # no option can follow
        return ""
    if _PYTHON.fullmatch(program):
        return f'exec {interpreter} -c {shlex.quote(_AS_MAIN)} {SAVED} {path} "$@"'
    if program not in _POSIX_SHELLS:
        return ""
    asks_bash = "BASH_SOURCE" in script.text
    if asks_bash and _moves_before_using_path(script):
        return ""
    if starts_there and (asks_bash or (program == "bash" and not reads_profile(script))):  # a profile may cd
        # BASH_SOURCE cannot be set: it is the path that was opened. So bash opens ./NAME where the text is
        # saved, and the first line moves to where that path means the original.
        first = f"cd {shlex.quote(posixpath.dirname(original))} || exit; "
        first += "" if asks_bash else f"BASH_ARGV0={path}; "
        return (
            f"synod_text=$(cat {SAVED}) && "
            f"""printf '%s%s\\n' {shlex.quote(first)} "$synod_text" >{SAVED}.new && """
            f'mv {SAVED}.new {SAVED} && cd "${{synod_script%/*}}" && '
            f'exec {interpreter} ./{shlex.quote(script.name)} "$@"; exit'
        )
    # Not `.`: scripts test whether they are being sourced, and then do nothing.
    source = shlex.quote('synod_text=$(cat "$1") || exit; eval "unset synod_text; shift; $synod_text"')
    return "" if asks_bash else f'exec {interpreter} -c {source} {path} {SAVED} "$@"'


def _moves_before_using_path(script: Script) -> bool:
    """Say whether a relative path of a shell script may have become wrong by the time that it is used."""
    move = _MOVE.search(script.text)
    return move is not None and _OWN_PATH.search(script.text, move.end()) is not None


def _may_read_itself(script: Script) -> bool:
    """Python does, in each process that it spawns. A shell script that only takes its path apart does not."""
    if program_of(script) not in _POSIX_SHELLS:
        return True
    return _OWN_PATH.search(_PATH_ONLY.sub("", script.text)) is not None


def reads_profile(script: Script) -> bool:
    """Say whether a shell script runs in a login shell."""
    return any(re.fullmatch(r"-[a-z]*l[a-z]*|--login", word) for word in " ".join(script.interpreter).split())


def program_of(script: Script) -> str:
    """Return the interpreter's name, also after ``env`` with its options and variables."""
    shebang = " ".join(script.interpreter).split()
    names = (posixpath.basename(word) for word in shebang if not word.startswith("-") and "=" not in word)
    return next((name for name in names if name != "env"), "")
