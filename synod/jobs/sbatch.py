"""Splits a script's ``#SBATCH`` lines into options, and refuses those that Synod cannot obey. PURE."""

import difflib
import re
from collections.abc import Callable, Collection, Container, Iterator
from typing import NamedTuple

from synod.files.json_text import InputInvalid
from synod.files.shape import said
from synod.jobs.script import without_comment
from synod.jobs.words import shell_words

WARNINGS_MAX = 20
_SHORT = dict(
    pair.split(",")
    for pair in """
    -a,--array -A,--account -b,--begin -B,--extra-node-info -c,--cpus-per-task -C,--constraint -d,--dependency
    -D,--chdir -e,--error -F,--nodefile -G,--gpus -H,--hold -i,--input -J,--job-name -k,--no-kill
    -L,--licenses -m,--distribution -M,--clusters -n,--ntasks -N,--nodes -o,--output -O,--overcommit
    -p,--partition -q,--qos -Q,--quiet -s,--oversubscribe -S,--core-spec -t,--time -v,--verbose -w,--nodelist
    -W,--wait -x,--exclude
    """.split()  # noqa: SIM905
)
_HARMLESS_FLAGS = (
    *("--requeue", "--no-kill", "--oversubscribe", "--contiguous", "--use-min-nodes", "--ignore-pbs"),
    *("--parsable", "--quiet", "--verbose"),
)
_HARMLESS = (
    *("--comment", "--wckey", "--mail-user", "--profile", "--acctg-freq"),
    *("--time-min", "--distribution", "--switches", "--kill-on-invalid-dep"),
)
"""With the flags: options that describe what Synod does anyway, or that change nothing on one machine."""
_REPLACED = {
    "--partition": ("pool", "constraints"),
    **dict.fromkeys(("--constraint", "--prefer", "--nodelist", "--nodefile", "--exclude"), ("constraints",)),
    **dict.fromkeys(("--reservation", "--exclusive"), ("constraints", "pool")),
    "--account": ("team",),
    **dict.fromkeys(("--qos", "--priority", "--nice"), ("priority",)),
    "--tmp": ("disk",),
    "--mem-per-gpu": ("memory",),
    "--cpus-per-gpu": ("cpu",),
    **dict.fromkeys(("--container", "--container-image"), ("image",)),
    **dict.fromkeys(("--uid", "--gid"), ("user",)),
    "--signal": ("stop_timeout",),
    "--deadline": ("max_wait",),
}
"""Options whose values mean something only to Slurm. Each is accepted beside one of these ``#SYNOD`` keys."""
_REFUSED = {
    "--hold": "use `synod job run --hold`",
    "--wait": "use `synod job run --wait`",
    "--test-only": "use `synod job run --dry-run`",
    "--clusters": "use `synod job run --cluster-name`",
    "--begin": "use `synod cron add`, or --hold and `synod job release`",
    "--mail-type": "Synod sends no mail; use `synod webhook add`",
    "--no-requeue": "a task whose machine is lost always runs again; make it safe to repeat",
    "--wrap": "put the command in the script",
    **dict.fromkeys(("--export-file", "--get-user-env"), "pass variables with `synod job run --env`"),
    **dict.fromkeys(
        """
        --batch --bb --bbf --cluster-constraint --core-spec --cores-per-socket --cpu-freq --delay-boot --extra
        --extra-node-info --gpu-bind --gpu-freq --gpus-per-socket --gres-flags --hint --licenses --mcs-label
        --mem-bind --mincpus --network --ntasks-per-core --ntasks-per-gpu --ntasks-per-socket --overcommit
        --propagate --reboot --sockets-per-node --spread-job --thread-spec --threads-per-core --tres-bind
        --tres-per-task --wait-all-nodes
        """.split(),  # noqa: SIM905
        "remove it",
    ),
}
_ON_COMMAND_LINE = {
    "--dependency": "--after JOB",
    "--job-name": "--name",
    "--mem": "--memory",
    "--export": "--env",
}
"""The options of ``synod job run`` that do the same."""
_FOREIGN = re.compile(r"#(?:PBS|BSUB|\$)(?=\s+-)")


class Option(NamedTuple):
    value: str
    line: int


def has_directives(text: str) -> bool:
    return re.search(r"^[ \t]*#SBATCH\s", text, re.MULTILINE) is not None


def replacement_of(option: str, obeyed: Collection[str]) -> str:
    """Return what to write in place of an option on sbatch's command line; "" if it has no such option."""
    name = _SHORT.get(option, option)
    if name in obeyed:
        own = f"use {_ON_COMMAND_LINE[name]}, or " if name in _ON_COMMAND_LINE else ""
        advice = f"{own}add a line #SBATCH {name}=… to the script"
    elif name in _REPLACED:
        advice = "add a line #SYNOD " + " or ".join(f"{key}=" for key in _REPLACED[name])
    elif name in (*_HARMLESS, *_HARMLESS_FLAGS):
        advice = "use --id" if name == "--parsable" else "leave it out"
    else:
        advice = _REFUSED.get(name, "")
    return advice and f"For sbatch's {name}: {advice}"


def read_options(
    text: str, source: str, obeyed: Collection[str], own_keys: Container[str], warn: Callable[[str], object]
) -> dict[str, Option]:
    """Return the options in ``obeyed`` by their long names. Raises ``InputInvalid``.

    ``own_keys``: the keys of the script's ``#SYNOD`` lines.
    """
    options: dict[str, Option] = {}
    skipped_lines: list[str] = []
    for line, name, value in _options(text, source, skipped_lines):
        if name not in obeyed:
            if why := _refusal(name, value, obeyed, own_keys):
                raise InputInvalid(f"{source}:{line}: {why}")
        elif (first := options.setdefault(name, Option(value, line))).value != value:
            raise InputInvalid(f"{source}:{line}: {name}: line {first.line} gives it another value")
    for note in skipped_lines[:WARNINGS_MAX]:
        warn(f"{source}:{note}")
    return options


def _refusal(name: str, value: str, obeyed: Collection[str], own_keys: Container[str]) -> str:
    if name in _HARMLESS_FLAGS:
        return f"{name}: expected no value, got {said(value)}" if value else ""
    if name in _HARMLESS or (name, value.upper()) == ("--mail-type", "NONE"):
        return ""
    if keys := _REPLACED.get(name):
        is_replaced = any(key in own_keys for key in keys)
        advice = " or ".join(f"{key}=" for key in keys)
        return "" if is_replaced else f"{name} is not supported: remove it, or add a line #SYNOD {advice}"
    if name in _REFUSED:
        return f"{name} is not supported: {_REFUSED[name]}"
    close = difflib.get_close_matches(name[:60], [*obeyed, *_HARMLESS, *_REPLACED, *_REFUSED], n=1)
    return f"#SBATCH: unknown option {said(name)}" + (f"; did you mean {close[0]}?" if close else "")


def _options(text: str, source: str, skipped_lines: list[str]) -> Iterator[tuple[int, str, str]]:
    """Yield the line, the long name and the value of each option."""
    is_header, skips_foreign = True, re.search(r"(?m)^#SBATCH\s.*--ignore-pbs", text)
    for number, written in enumerate(text.split("\n"), 1):
        line = written.strip()
        is_header = is_header and line[:1] in ("", "#")
        if is_header and not skips_foreign and (foreign := _FOREIGN.match(line)):
            advice = "write them as #SYNOD lines"
            raise InputInvalid(f"{source}:{number}: {foreign[0]} lines are not supported: {advice}")
        if not re.match(r"#SBATCH\s", line):
            continue
        if not (is_header and written.startswith("#")):
            when = "if it is indented" if is_header else "after the first command"
            skipped_lines.append(f"{number}: #SBATCH is ignored {when}, as in Slurm")
            continue
        try:
            words = shell_words(without_comment(line.removeprefix("#SBATCH"), needs_space=False))[::-1]
        except ValueError as error:
            raise InputInvalid(f"{source}:{number}: {str(error).lower()}") from None
        while words:
            word = words.pop()
            is_short = re.match("-[^-]", word)
            name, _, value = (word[:2], "", word[2:]) if is_short else word.partition("=")
            if not value and words and not words[-1].startswith("-"):
                value = words.pop()
            yield number, _SHORT.get(name, name), value
