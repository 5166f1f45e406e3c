"""Gives a Slurm script its output files, and an ``srun`` that runs one task. PURE.

Both are one POSIX shell program, which the task saves before it starts the script, so an image needs nothing
but ``/bin/sh`` and the basic utilities. A script without ``set -e`` goes on after a command that failed, so a
refusal also leaves a file, by which the task fails when the script ends. What can be seen in the script's
text is refused at submission.
"""

import re
import shlex
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from synod.files.json_text import InputInvalid
from synod.files.shape import Unfit, said
from synod.jobs.beside import program_of, reads_profile
from synod.jobs.launch import Script
from synod.jobs.script import without_comment
from synod.jobs.words import shell_words

_TASKS, _ONLY_ONE = ("-n", "--ntasks"), ("-N", "--nodes", "--ntasks-per-node")
_GPUS = ("-G", "--gpus", "--gpus-per-node", "--gpus-per-task", "--gres")
_HARMLESS = (
    *("-J", "--job-name", "--comment", "-m", "--distribution", "-W", "--wait", "--mpi"),
    *("--cpu-bind", "--cpu_bind", "--mem-bind", "--gpu-bind", "--hint"),
)
_HARMLESS_FLAGS = (
    *("-u", "--unbuffered", "-v", "--verbose", "-Q", "--quiet", "-s", "--oversubscribe"),
    *("--overlap", "--whole", "-K", "--kill-on-bad-exit", "-k", "--no-kill"),
)
"""With those above: options that change nothing for a single task, or only its speed."""
_FLAGS = (*_HARMLESS_FLAGS, "-l", "--label", "--exclusive", "--exact")
_WITH_VALUE = (
    *(*_TASKS, *_ONLY_ONE, *_GPUS, *_HARMLESS, "-c", "--cpus-per-task", "-D", "--chdir", "--export"),
    *("-o", "--output", "-e", "--error", "-i", "--input", "--open-mode"),
)
_OTHER_COMMANDS = ("sbatch", "salloc", "sbcast", "sgather", "scancel", "scontrol")
"""Slurm's commands that have an effect."""
_SEVERAL = "Synod's srun runs one task on one machine: give it -n 1, or use #SYNOD count= and gang"
_CALL = re.compile(r"(?:^|[;&|(`{]|\b(?:then|do|else|if|time|exec)\s)\s*+(/[\w./-]*/)?srun(?=\s)")
_QUOTED = re.compile(r"""'[^']*+'|"(?:[^"\\]|\\.)*+\"""")

_PROGRAM = r"""#!/bin/sh
_name=${0##*/}
refuse() { printf '%s\n' "${_name%.main}: $1" | tee -a "$SYNOD_SLURM/refused" >&2; exit 1; }
expand() {
  _rest=$1
  case $1 in /*) _file= ;; none) _file=/dev/null; return ;; *) _file=$2/ ;; esac
  case $1 in *\\*) _file=$_file$(printf %s "$1" | tr -d '\\'); return ;; esac
  while case $_rest in *%*) ;; *) false ;; esac; do
    _file=$_file${_rest%%\%*} _rest=${_rest#*%}
    _width=${_rest%%[!0-9]*}; _rest=${_rest#"$_width"}; _index=${SLURM_ARRAY_TASK_ID:-4294967294}
    case $_rest in
      %*) _part=% _width= ;;
      j*) _part=$SLURM_JOB_ID ;;
      J*) _part=$SLURM_JOB_ID${_step:+.$_step} ;;
      A*) _part=${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID} ;;
      a*) _part=$_index ;;
      b*) _part=${_index#"${_index%?}"} ;;
      [nt]*) _part=0 ;;
      s*) _part=${_step:-batch} _width=${_step:+$_width} ;;
      x*) _part=$SLURM_JOB_NAME _width= ;;
      N*) _part=$(uname -n) _width=; _part=${_part%%.*} ;;
      u*) _part=$(id -un 2>/dev/null) _width= ;;
      *) refuse "unknown pattern in $1" ;;
    esac
    while [ ${#_part} -lt "${_width:-0}" ] && [ ${#_part} -lt 10 ]; do _part=0$_part; done
    _file=$_file$_part _rest=${_rest#?}
  done
  _file=$_file$_rest
}
create() {
  expand "$1" "$_to"
  case $_file in /dev/*) return ;; esac
  mkdir -p "${_file%/*}/" && true >>"$_file" && { [ "$_mode" = append ] || true >"$_file"; } ||
    refuse "cannot write to $_file"
}
open_files() {
  if [ "$_in" ]; then expand "$_in" "$_from"; _in=$_file; [ -r "$_in" ] || refuse "cannot read $_in"; fi
  if [ "$_out" ]; then create "$_out"; _out=$_file; fi
  if [ "$_err" ]; then create "$_err"; _err=$_file; fi
}
redirect() {
  [ -z "$_in" ] || exec <"$_in"
  [ -z "$_out" ] || exec >>"$_out" 2>&1
  [ -z "$_err" ] || exec 2>>"$_err"
}
_step= _in= _out= _err= _mode= _waits= _label= _tasks=${SLURM_NTASKS:-1} _cores=${SLURM_CPUS_PER_TASK:-1}
case $_name in
  srun) ;;
  sbatch.main)
    _from=$1 _to=$2 _in=$3 _out=$4 _err=$5 _mode=$6; shift 6
    open_files
    for _file in "$_out" "$_err"; do [ -z "$_file" ] || printf '%s\n' "synod: writing to $_file"; done
    trap : HUP INT TERM
    (redirect; exec "$@"); _code=$?
    [ "$_err" != "$_out" ] || _err=
    if [ -e "$SYNOD_SLURM/refused" ] && [ $_code = 0 ]; then _code=1; fi
    for _file in "$_out" "$_err"; do [ $_code = 0 ] || [ ! -f "$_file" ] || tail -c 1048576 "$_file"; done
    [ ! -e "$SYNOD_SLURM/refused" ] || sed 's/^/synod: the task fails because of /;10q' "$SYNOD_SLURM/refused"
    rm -rf "$SYNOD_SLURM"
    exit $_code ;;
  *) [ "$_name $1" != "scontrol show" ] || { echo "scontrol: this is not Slurm" >&2; exit 1; }
    refuse "this is not Slurm: use the synod command" ;;
esac
while [ $# -gt 0 ]; do
  case $1 in
    --) shift; break ;;
    -V|--version) echo "srun of Synod"; exit ;;
    --*=*) _option=${1%%=*} _value=${1#*=} _joined=long ;;
    --*|-?) _option=$1 _value= _joined= ;;
    -?*) _value=${1#-?} _joined=short; _option=${1%"$_value"} ;;
    *) break ;;
  esac
  shift
  case $_option in
    @WITH_VALUE@) [ "$_joined" ] || { [ $# -gt 0 ] || refuse "$_option needs a value"; _value=$1; shift; } ;;
    -K|-k) ;;
    @FLAGS@) [ "$_joined" != short ] || set -- "-$_value" "$@" ;;
    *) refuse "$_option is not supported" ;;
  esac
  case $_option in
    @TASKS@) _tasks=$_value ;;
    @ONLY_ONE@) case $_value in 1|1-*) ;; *) refuse "$_option $_value: @SEVERAL@" ;; esac ;;
    @GPUS@) case $_value in gpu) _value=1 ;; none) _value=0 ;; esac
      [ "${_value#gpu:}" = @GPU_COUNT@ ] || refuse "$_option $_value: a step gets all of the job's GPUs" ;;
    -c|--cpus-per-task) _cores=$_value; export SLURM_CPUS_PER_TASK="$_value" ;;
    -D|--chdir) cd "$_value" || refuse "cannot enter $_value" ;;
    -i|--input) case $_value in all|0) ;; *) _in=$_value ;; esac ;;
    -o|--output) _out=$_value ;;
    -e|--error) _err=$_value ;;
    --open-mode) _mode=$_value ;;
    --exclusive|--exact) _waits=1 ;;
    -l|--label) _label=1 ;;
    --export) case $_value, in ALL,*) _rest=${_value#ALL}, ;; *) refuse "--export must begin with ALL" ;; esac
      while _rest=${_rest#*,}; [ "$_rest" ]; do
        command export "${_rest%%,*}" || refuse "--export $_value is invalid"
      done ;;
  esac
done
[ $# -gt 0 ] || refuse "no command was given"
[ "$_tasks" = 1 ] || refuse "$_tasks tasks: @SEVERAL@"
for _value do [ "$_value" != : ] || refuse "':' joins several commands: @SEVERAL@"; done
[ "$_cores" -ge 1 ] 2>/dev/null && [ "$_cores" -le @CORES@ ] ||
  refuse "--cpus-per-task: expected 1 to the job's @CORES@ cores, got $_cores"
take() { set -C; true 2>/dev/null >"$SYNOD_SLURM/$1"; _code=$?; set +C; return $_code; }
_step=0
until take step.$_step; do
  [ -e "$SYNOD_SLURM/step.$_step" ] || refuse "cannot write to $SYNOD_SLURM"
  _step=$((_step + 1))
done
if [ "$_waits" ]; then
  _slot=0
  until take slot.$_slot; do _slot=$(((_slot + 1) % (@CORES@ / _cores))); [ $_slot != 0 ] || sleep 0.1; done
  ( (while kill -0 $$; do sleep 0.1; done; rm -f "$SYNOD_SLURM/slot.$_slot") >/dev/null 2>&1 & )
fi
export SLURM_STEP_ID=$_step SLURM_STEPID=$_step SLURM_NTASKS=1 SLURM_NPROCS=1 SLURM_STEP_NUM_TASKS=1
_from=$PWD _to=@BASE@
open_files; redirect
if ! command -v "$1" >/dev/null && [ -x "./$1" ]; then _file=./$1; shift; set -- "$_file" "$@"; fi
[ "$_label" ] || exec "$@"
exec 4>&1
_code=$({ { { "$@" 2>&1 >&5 3>&-; echo $? >&3; } | sed 's/^/0: /' >&2; } 5>&1 | sed 's/^/0: /' >&4; } 3>&1)
exit "${_code:-1}"
"""
"""Its name decides what it does. Its variables begin with ``_``, so that they replace none of the script's.

Steps with ``--exclusive`` or ``--exact`` wait for one of as many slots as their cores fit into the job's.
"""


class Streams(NamedTuple):
    """The options that name a script's files; "" if not given."""

    input: str = ""
    output: str = ""
    error: str = ""
    open_mode: str = ""


def file_pattern(value: str) -> str:
    """Check a file name with Slurm's ``%`` patterns. Raises ``Unfit``."""
    if not value or value.endswith("/"):
        raise Unfit("expected the name of a file")
    if not value.startswith("/") and ".." in value.split("/"):
        raise Unfit("expected an absolute path, or one inside the working directory")
    if "\\" not in value and "%" in re.sub("%[0-9]*+[%AabJjNnstux]", "", value):
        raise Unfit("expected only the patterns %A, %a, %b, %J, %j, %N, %n, %s, %t, %u, %x and %%")
    return value


def is_called(script: Script) -> bool:
    return re.search(r"(?m)^(?![ \t]*+#).*(?<![\w.-])srun(?![\w.-])", script.text) is not None


def check_calls(script: Script, source: str, tasks: int) -> None:
    """Raise ``InputInvalid`` for a call of ``srun`` that is sure to be refused. ``tasks``: its default."""
    if program_of(script) not in ("sh", "dash", "ash", "bash", "ksh", "zsh"):
        return
    if re.search(r"SLURM_NTASKS=|unset .*SLURM_NTASKS", script.text):
        tasks = 1
    number = 1
    for lines in re.split(r"(?<!\\)\n", script.text):
        line = without_comment(lines.replace("\\\n", " "))
        for call in _CALL.finditer(_QUOTED.sub(lambda quoted: "_" * len(quoted[0]), line)):
            why = ""
            if call[1]:
                why = f"write srun without {call[1][:60]}, to get Synod's"
            elif reads_profile(script) and program_of(script) != "bash":
                why = "this login shell may not find it: remove -l, or use bash"
            with suppress(ValueError):  # a quotation goes on in the next line
                why = why or _refusal(shell_words(line[call.end() :]), tasks)
            if why:
                raise InputInvalid(f"{source}:{number}: srun: {why}")
        number += lines.count("\n") + 1


def _refusal(words: list[str], tasks: int) -> str:
    """Return why these arguments are refused; "" if they are not, or if that depends on a variable."""
    count, pending = str(tasks), words[::-1]
    while pending and (word := pending.pop()) != "--":
        is_short = re.match("-[^-]", word)
        option, equals, value = (word[:2], "", word[2:]) if is_short else word.partition("=")
        if re.search("[$`]", option) or option in ("-V", "--version"):
            return ""
        if not option.startswith("-"):
            break
        if option in _WITH_VALUE:
            value = pending.pop() if pending and not (equals or value) else value
        elif option not in _FLAGS:
            return f"{said(option)} is not supported: remove it"
        elif is_short and value and option not in ("-K", "-k"):
            pending.append(f"-{value}")
        if option in _TASKS:
            count = str(tasks) if value in ("$SLURM_NTASKS", "${SLURM_NTASKS}") else value
        elif option in _ONLY_ONE and _is_several(value.partition("-")[0]):
            return f"{option} {value[:20]}: {_SEVERAL}"
        if re.search(r"\$\(|`", value):
            return ""
    return f"{count[:20]} tasks: {_SEVERAL}" if _is_several(count) else ""


def _is_several(count: str) -> bool:
    return count.isdecimal() and count != "1"


def with_srun(
    script: Script, streams: Streams, *, cores: int, gpus: str, has_own_root: bool, keeps_directory: bool
) -> Script:
    """Return a script that is started by the program above.

    ``keeps_directory``: whether what it writes in its working directory outlasts the task.
    """
    base = '"$PWD"' if keeps_directory else '"$SYNOD_OUTPUT"'
    program = _PROGRAM
    for name, text in {
        "WITH_VALUE": "|".join(_WITH_VALUE),
        "FLAGS": "|".join(_FLAGS),
        "TASKS": "|".join(_TASKS),
        "ONLY_ONE": "|".join(_ONLY_ONE),
        "GPUS": "|".join(_GPUS),
        "GPU_COUNT": gpus or "0",
        "CORES": str(cores),
        "SEVERAL": _SEVERAL,
        "BASE": base,
    }.items():
        program = program.replace(f"@{name}@", text)
    # Another program of one of the other names may be meant: a job can submit to a real Slurm.
    setup = (
        f'export SYNOD_SLURM={"/tmp" if has_own_root else '"$PWD"'}/".synod-slurm-$SYNOD_TASK"; '
        f'(mkdir -p "$SYNOD_SLURM" && cd "$SYNOD_SLURM" && printf %s {shlex.quote(program)} >srun && '
        f"chmod 755 srun && for name in sbatch.main {' '.join(_OTHER_COMMANDS)}; do "
        'command -v $name >/dev/null || ln -sf srun $name || exit; done) || exit; PATH="$SYNOD_SLURM:$PATH"; '
    )
    if is_called(script):
        note = '"synod: there is no srun, because programs cannot run from $SYNOD_SLURM"'
        setup += f'"$SYNOD_SLURM/srun" --version >/dev/null || {{ echo {note} >&2; exit 1; }}; '
    launcher = f'/bin/sh "$SYNOD_SLURM/sbatch.main" "$synod_from" "$synod_to" {shlex.join(streams)} '
    if program_of(script) == "bash" and (reads_profile(script) or "PATH=" in script.text):
        launcher += """env 'BASH_FUNC_srun%%=() { "$SYNOD_SLURM/srun" "$@"; }' """
    prelude = f"{script.prelude}synod_from=$PWD synod_to={base}; "
    return replace(script, setup=setup, prelude=prelude, launcher=launcher)
