"""Warnings about a script or job file that would not behave as its author expects. PURE."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from cluster.batch.submission import Submission
from synod.jobs import definition
from synod.jobs.launch import Script
from synod.jobs.values import Fields

NAMES_SHOWN = 5
_NAME = r"[A-Za-z_][A-Za-z0-9_]*+"
_READ = re.compile(rf"""\$\{{?({_NAME})|(?:environ|getenv|ENV)(?:\.get)?[\[({{]\s*+["']?({_NAME})""")
_ASSIGNED = re.compile(rf"(?<![\w$-])({_NAME})=(?![\"']?\$\{{?\1\b)|\b(?:for|read(?: -r)?) ({_NAME})")
"""Not ``A=${A:-1}``, which is how scripts take an option from their environment."""
_ABOVE = re.compile(r"""[\s"'/=]\.\.(?:[/"']|$)|\.parent\.parent\b|\.parents\[[1-9]""", re.MULTILINE)
_GIT = re.compile(r"""\bgit["', ]++(?:rev-parse|describe|log|status|diff|show|ls-files)\b""")
_PROVIDED = re.compile(
    r"(?:SYNOD|SLURM)_.*|PATH|HOME|USER|LANG|LC_ALL|TZ|TMPDIR|(?:OLD)?PWD|HOSTNAME|SHLVL|_"
)


def surprises(script: Script, task: Fields, directory: str, variables: Collection[str]) -> Iterator[str]:
    """``variables``: the environment of whoever submits it."""
    code = re.sub(r"(?m)^[ \t]*+#.*", "", script.text)
    if _ABOVE.search(code) and definition.starts_beside_file(task):
        yield f"it uses a path above its directory, but only what is in {directory} is sent to other machines"
    if _GIT.search(code) and definition.starts_beside_file(task):
        yield "it runs git, but the repository itself is not sent to other machines"
    if lacking := _lacking(code, task, variables):
        names = ", ".join([*lacking[:NAMES_SHOWN], *["…"][: len(lacking) > NAMES_SHOWN]])
        option = f'-e {lacking[0]}="${lacking[0]}"'
        yield f"it reads {names}, but a job does not inherit your environment: pass {option}"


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
