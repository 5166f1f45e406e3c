"""Entry points that are a shell with ``-c``, which ignores the words after its script. PURE."""

import posixpath
import re
from collections.abc import Sequence

_SHELL = re.compile(r"(a|ba|da|hu|k|mk|z)?sh")
_LOGINS = frozenset({"su", "runuser"})
_OPTIONS_WITH_VALUE = ("--rcfile", "--init-file")
_RUNS_ARGUMENTS = ('exec "$@"', "sh")
"""A script, and its ``$0``."""
_PLACEHOLDERS = ("_", "-", "--")
_TOKEN = re.compile(r"""\\.|'[^']*'|(?<!\S)#[^\n]*|(?P<expands>"(?:[^"\\]|\\.)*+"|\$\{?[@*0-9])""", re.S)
_PARAMETER = re.compile(r"\\.|\$\{?([@*0-9])", re.S)
_FUNCTION = re.compile(r"\(\)\s*\{\s.*?[;\n]\s*\}", re.S)
"""It has parameters of its own."""


def entry_point_for(entry_point: Sequence[str], command: Sequence[str]) -> tuple[str, ...]:
    """Return an entry point that runs all of a command: this one, or its shell with another script.

    Raises ``ValueError`` if it might use only a part of the command.
    """
    start = _script_index(entry_point)
    if start is None:
        programs = {posixpath.basename(word) for word in entry_point}
        if programs & _LOGINS and "-c" in entry_point and (len(command) > 1 or entry_point[-1] != "-c"):
            raise ValueError(
                f"{min(programs & _LOGINS)} -c in the entry point may drop the command before a release;"
                " set the container's user instead"
            )
        return tuple(entry_point)
    script, *arguments = *entry_point[start:], *command
    if not (used := _parameters_in(script)):
        return (*entry_point[:start], *_RUNS_ARGUMENTS) if arguments else tuple(entry_point)
    for number, word in enumerate(arguments):
        is_of_command = number >= len(arguments) - len(command)
        if number == 0 and (word in _PLACEHOLDERS or start == len(entry_point)):
            continue
        if is_of_command and str(number) not in used and not (number and used & {"@", "*"}):
            raise ValueError(
                f"the script of the entry point would drop {word[:60]} from the command before a release;"
                ' end the script with exec "$@", and add -- after it as its $0'
            )
    return tuple(entry_point)


def _script_index(entry_point: Sequence[str]) -> int | None:
    """Return where the script of a shell with ``-c`` is, or is to follow. A wrapper may precede the shell."""
    for place, program in enumerate(entry_point):
        if not _SHELL.fullmatch(posixpath.basename(program)):
            continue
        index, has_script = place + 1, False
        while index < len(entry_point) and (option := entry_point[index]).startswith(("-", "+")):
            index += 1
            if option in ("-", "--"):
                break
            letters = "" if option.startswith("--") else option
            has_script |= "c" in letters
            index += letters.lower().count("o") + (option in _OPTIONS_WITH_VALUE)
        if has_script:
            return min(index, len(entry_point))
    return None


def _parameters_in(script: str) -> set[str]:
    """Return the positional parameters that a script expands, such as ``1`` and ``@``."""
    expanded = (token["expands"] or "" for token in _TOKEN.finditer(_FUNCTION.sub("", script)))
    return {name for text in expanded for name in _PARAMETER.findall(text) if name}
