"""Warnings and refusals for a script or job file that would not behave as its author expects. PURE."""

from __future__ import annotations

import posixpath
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import chain

from api.files.json_text import InputInvalid
from cluster.batch.submission import Submission
from journal.util.text import printable
from synod.jobs import definition
from synod.jobs.launch import Script
from synod.jobs.values import Fields

NAMES_SHOWN = 5
FILES_MAX, PATHS_MAX = 200, 50_000
"""How many files are searched for variables, and how many paths are tried to find them."""
_NAME = r"[A-Za-z_][A-Za-z0-9_]*+"
_LOOKUP = r"(?:(?:environ|[gG]etenv|ENV)(?:\.get|\.fetch)?[\[({]|process\.env[.\[])"
_READ = re.compile(rf"""\$\{{?({_NAME})|{_LOOKUP}\s*+["']?({_NAME})""")
_ASSIGNED = re.compile(
    rf"(?<![\w$-])({_NAME})=(?![\"']?\$\{{?\1\b|[\w.(]{{0,40}}{_LOOKUP})|\b(?:for|read(?: -r)?) ({_NAME})"
)
"""Not ``A=${A:-1}``, which is how scripts take an option from their environment."""
_ABOVE = re.compile(r"""[\s"'/=]\.\.(?:[/"']|$)|\.parent\.parent\b|\.parents\[[1-9]""", re.MULTILINE)
_GIT = re.compile(r"""\bgit["', ]++(?:rev-parse|describe|log|status|diff|show|ls-files)\b""")
_PROVIDED = re.compile(
    r"(?:SYNOD|SLURM)_.*|PATH|HOME|USER|LANG|LC_ALL|TZ|TMPDIR|(?:OLD)?PWD|HOSTNAME|SHLVL|_"
    r"|LOGNAME|SHELL|TERM|COLUMNS|LINES"
)


def surprises(script: Script, task: Fields, directory: str, variables: Collection[str]) -> Iterator[str]:
    """``variables``: the environment of whoever submits it."""
    code = _code(script.text)
    if _ABOVE.search(code) and definition.starts_beside_file(task):
        yield f"it uses a path above its directory, but only what is in {directory} is sent to other machines"
    if _GIT.search(code) and definition.starts_beside_file(task):
        yield "it runs git, but the repository itself is not sent to other machines"
    if lacking := _lacking(code, task, variables):
        names = ", ".join([*lacking[:NAMES_SHOWN], *["…"][: len(lacking) > NAMES_SHOWN]])
        option = f'-e {lacking[0]}="${lacking[0]}"'
        yield f"it reads {names}, but a job does not inherit your environment: pass {option}"


def require_exports(
    script: Script,
    source: str,
    task: Fields,
    variables: Collection[str],
    directories: Sequence[str],
    read: Callable[[str], str],
) -> None:
    """Refuse a Slurm script that would miss a variable of its caller. Raises ``InputInvalid``.

    Slurm passes them all. Here they would be stored with the job, and any of them may be a credential.
    """
    own = _code(script.text)
    unset = {*variables} - {*map("".join, _ASSIGNED.findall(own))}
    for path, code in chain([("it", own)], _named_files(own, directories, read)):
        if lacking := _lacking(code, task, unset):
            raise InputInvalid(
                printable(
                    f"{source}: {path} reads {', '.join(lacking)}, which Slurm would pass on from your"
                    f" environment: add a line #SBATCH --export={','.join(lacking)} to store the values with"
                    " the job, or --export=NONE to run without them; for a credential, use #SYNOD secrets"
                )
            )


def _named_files(
    code: str, directories: Sequence[str], read: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield the path and code of the files that a script names or imports, then of those that they do."""
    due, tried, found = deque([(code, directories)]), set[str](), 0
    while due:
        code, places = due.popleft()
        code = re.sub(rf"\${_NAME}", " ", code)
        for word in dict.fromkeys(re.findall(r"(?<![\w./-])[\w./-]{1,200}+", code)):
            module = word.lstrip(".").replace(".", "/")
            names = (word, word.lstrip("/"), f"{module}.py", f"{module}/__init__.py")  # as in $DIR/train.py
            for path in (posixpath.normpath(posixpath.join(top, name)) for top in places for name in names):
                if found >= FILES_MAX or len(tried) >= PATHS_MAX:
                    return
                is_near = any(path.startswith(f"{top.rstrip('/')}/") for top in directories)
                if is_near and path not in tried and (text := _code(read(path))):
                    found += 1
                    due.append((text, [*dict.fromkeys([posixpath.dirname(path), *directories])]))
                    yield path, text
                tried.add(path)


def _code(text: str) -> str:
    return re.sub(r"(?m)^[ \t]*+#.*", "", text)


def single_values(submission: Submission) -> Iterator[str]:
    """Warn of inputs that have two paths: no layout offers both without showing some tool a file twice."""
    steps = submission.steps
    inputs = {
        each.step for later in steps if later.step.directories for each in later.step.after if not each.job
    }
    for submitted in steps:
        name = (step := submitted.step).name
        if name in inputs and step.count == 1 and step.value(0) is not None:
            yield (
                f"{submitted.place}: it has one value, so {name}/0 is a link to {name}: a search that follows"
                " links, such as Python's **, finds each of its files many times"
            )


def _lacking(code: str, task: Fields, variables: Collection[str]) -> list[str]:
    """Return the caller's variables that a script reads, and neither sets nor gets."""
    known = {*map("".join, _ASSIGNED.findall(code))}
    known |= {name for key in ("environment", "secrets") for name in task.get(key, definition.variables, {})}
    read = dict.fromkeys(map("".join, _READ.findall(code)))
    return [
        name for name in read if name in variables and name not in known and not _PROVIDED.fullmatch(name)
    ]
