"""Warnings and refusals for a script or job file that would not behave as its author expects. PURE."""

import posixpath
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import accumulate, chain

from cluster.batch.submission import Submission
from journal.util.text import printable
from synod.files.json_text import InputInvalid
from synod.jobs import definition
from synod.jobs.launch import Script
from synod.jobs.values import Fields

NAMES_SHOWN = 5
FILES_MAX, PATHS_MAX = 1_000, 200_000
"""How many files are searched for variables, and how many paths are tried to find them."""
CD_MAX = 50
_NAME = r"[A-Za-z_][A-Za-z0-9_]*+"
_LOOKUP = r"(?:(?:environ|[gG]etenv|ENV)(?:\.get|\.fetch)?[\[({]|process\.env[.\[])"
_READ = re.compile(rf"""\$\{{?({_NAME})|{_LOOKUP}\s*+["']?({_NAME})""")
_ASSIGNED = re.compile(
    r"\b(?:echo|printf) [^;&|\n]*+"
    rf"""|(?<![\w$-])({_NAME})=(?:"[^"\n]{{0,500}}+"|\([^)\n]{{0,500}}+\)|[^\s;])*+"""
    rf"|\b(?:for|read(?: -r)?) ({_NAME})"
)
"""With the value, which is read first. What is only printed matches without a name."""
_CODE = (".py", ".sh", ".bash", ".zsh", ".r", ".jl", ".pl", ".rb", ".js", ".mjs", ".cjs", ".ts", ".lua")
_WORD = r"[\w./-]{1,200}+"
_RUN = re.compile(rf"""(?<![^\s;&(])(?:source|\.|bash|sh) ++["']?({_WORD})""")
_CD = re.compile(rf"""\b(?:cd|pushd) ++["']?/?({_WORD})""")
_IMPORT = re.compile(r"(?:\bfrom ([\w.]++) )?\bimport (\([\w\s,]*+|[\w., ]++)| -m ([\w.]++)")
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
    unset = {*variables} - _assigned(own)
    for path, code in chain([("it", own)], _named_files(own, source, directories, read)):
        if lacking := _lacking(code, task, unset):
            raise InputInvalid(
                printable(
                    f"{source}: {path} reads {', '.join(lacking)}, which Slurm would pass on from your"
                    " environment: for a secret, use #SYNOD secrets; for other values, add a line #SBATCH"
                    f" --export={','.join(lacking)} to store them with the job, in the clear for all who can"
                    " read it; or add --export=NONE to run without them"
                )
            )


def _named_files(
    code: str, source: str, directories: Sequence[str], read: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield the path and text of the code that a script names or imports, then of what that does."""
    due, tried, found = deque([(code, directories[0], directories)]), set[tuple[str, bool]](), set[str]()
    while due:
        code, beside, starts = due.popleft()
        code = re.sub(rf"\$\{{?{_NAME}\}}?", "", code)  # as in $DIR/train.py
        steps = _CD.findall(code)[:CD_MAX]
        entered = (accumulate(steps, posixpath.join, initial=top) for top in directories)
        starts = _unique([*starts, *chain(*entered), *(f"{top}/{it}" for top in directories for it in steps)])
        for name, is_code in _names(code).items():
            for path in _unique([posixpath.join(top, name) for top in (beside, *starts)]):
                is_new = path not in found and (path, is_code) not in tried
                tried.add((path, is_code))
                if len(found) > FILES_MAX or len(tried) > PATHS_MAX:
                    raise InputInvalid(
                        f"{printable(source)}: it uses too much code to check which of your variables"
                        " it reads: add a line #SBATCH --export=NAME,… or --export=NONE"
                    )
                is_near = any(path.startswith(f"{top.rstrip('/')}/") for top in directories)
                if is_new and is_near and (text := read(path)) and (is_code or text.startswith("#!")):
                    found.add(path)
                    due.append((text := _code(text), posixpath.dirname(path), starts))
                    yield path, text


def _unique(paths: Sequence[str]) -> list[str]:
    return [*dict.fromkeys(map(posixpath.normpath, paths))]


def _names(code: str) -> dict[str, bool]:
    """Return the paths that code may run, each with whether it is code even without a ``#!`` line."""
    words = re.findall(rf"(?<![\w./-]){_WORD}", code)
    names = {word: word.lower().endswith(_CODE) for word in words}
    names = {word: is_code for word, is_code in names.items() if is_code or "/" in word}
    names |= dict.fromkeys(_RUN.findall(code), True)
    names |= {name.lstrip("/"): is_code for name, is_code in names.items()}
    for package, members, main in _IMPORT.findall(code):
        above = "../" * (len(package) - len(package.lstrip(".")) - 1)
        for member in re.findall(r"[\w.]+", members) or [f"{main}.__main__"]:
            for module in accumulate(re.findall(r"\w+", f"{package}.{member}"), posixpath.join):
                names |= {f"{above}{module}.py": True, f"{above}{module}/__init__.py": True}
    return names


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


def _assigned(code: str) -> set[str]:
    """Return the variables that a script sets before it reads them."""
    read_at = {it[1] or it[2]: it.start() for it in reversed([*_READ.finditer(code)])}
    assigned = ((it[1] or it[2], it.end()) for it in _ASSIGNED.finditer(code))
    return {name for name, at in assigned if name and at <= read_at.get(name, at)}


def _lacking(code: str, task: Fields, variables: Collection[str]) -> list[str]:
    """Return the caller's variables that a script reads, and neither sets first nor gets."""
    known = _assigned(code)
    known |= {name for key in ("environment", "secrets") for name in task.get(key, definition.variables, {})}
    read = dict.fromkeys(map("".join, _READ.findall(code)))
    return [
        name for name in read if name in variables and name not in known and not _PROVIDED.fullmatch(name)
    ]
