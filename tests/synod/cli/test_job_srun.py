"""A Slurm script's output files and its ``srun``, in real shells."""

import os
import re
import shutil
import signal
import subprocess

import pytest

from synod.files.json_text import InputInvalid
from synod.jobs.file import read_job

VARIABLES = {"SYNOD_JOB": "j-0000ff", "SYNOD_TASK": "t", "SYNOD_ATTEMPT": "1", "SYNOD_TASK_INDEX": "1"}


@pytest.fixture
def project(tmp_path):
    (directory := tmp_path / "my %j project").mkdir()
    return directory


def start(project, text, **variables):
    """Start a script as its task would, in a directory beside the project's."""
    [step] = read_job(text.encode(), "a.sh", f"{project}/a.sh").steps
    [main] = step.definition["containerDefinitions"]
    (own := project.with_name("own")).mkdir(exist_ok=True)
    return subprocess.Popen(
        main["entryPoint"] + main["command"],
        cwd=own,
        env={"PATH": "/usr/bin:/bin", **VARIABLES, **variables},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )


def run(project, text, **variables):
    """Return the exit code, the log, and the project's files."""
    with start(project, text, **variables) as process:
        log = process.communicate()[0]
    files = {
        str(path.relative_to(project)): path.read_text() for path in project.rglob("*") if path.is_file()
    }
    return process.returncode, log, files


@pytest.mark.parametrize("shebang", ["#!/bin/sh", "#!/bin/bash"])
@pytest.mark.parametrize(
    ("options", "files", "logged"),
    [
        ("-o out", {"out": "1\n2\n"}, []),
        ("-o out -e logs/%x-%j.err", {"out": "1\n", "logs/a-1000255.err": "2\n"}, []),
        ("-o same -e same", {"same": "1\n2\n"}, []),
        ("-e err", {"err": "2\n"}, ["1"]),
        ("-o %A_%3a.%b.%s%%j --array=7,12", {"1000255_012.2.batch%j": "1\n2\n"}, []),
        ("-o '\\%j'", {"%j": "1\n2\n"}, []),
        ("-o /dev/null", {}, []),
    ],
)
def test_output_goes_to_the_files_that_slurm_would_write(project, shebang, options, files, logged):
    code, log, written = run(
        project, f"{shebang}\n#SBATCH {options}\necho 1; echo 2 >&2", SYNOD_TASK_VALUE="12"
    )
    assert (code, written) == (0, files)
    assert [line for line in log.splitlines() if not line.startswith("synod: writing to")] == logged


@pytest.mark.parametrize(("mode", "text"), [("", "in\n"), ("--open-mode=append", "old\nin\n")])
def test_a_file_is_truncated_unless_the_script_appends(project, mode, text):
    (project / "in").write_text("in\n")
    (project / "out").write_text("old\n")
    assert run(project, f"#SBATCH -i in -o out {mode}\ncat")[2]["out"] == text


def test_a_script_does_not_start_if_its_file_cannot_be_written(project):
    (project / "logs").touch()
    code, log, files = run(project, "#SBATCH -o logs/out\ntouch ran")
    assert code == 1 and "sbatch: cannot write to" in log and "ran" not in files


def test_the_log_of_a_failed_script_has_its_files_too(project):
    code, log, _ = run(project, "#SBATCH -o out -e err\necho 1; echo 2 >&2; exit 3")
    assert (code, log.splitlines()[2:]) == (3, ["1", "2"])


def test_a_script_that_is_stopped_gets_the_signal_and_time_to_finish(project):
    with start(
        project, "#SBATCH -t 1\ntrap 'echo saved; exit 7' TERM\nsrun sh -c 'echo up; exec sleep 99'"
    ) as task:
        assert task.stdout.readline() == "up\n"
        os.killpg(task.pid, signal.SIGTERM)
        assert task.communicate()[0].endswith("saved\n") and task.returncode == 7


CALLS = """\
#SBATCH -n 2 -c 2 --gres=gpu:1
echo piped | srun -n1 cat
srun --ntasks 1 -N1 -uK --mpi=pmix --cpu-bind none --gres=gpu:1 -c4 -- \\
    sh -c 'echo $SLURM_STEP_ID $SLURM_NTASKS $SLURM_CPUS_PER_TASK "$@"' - 'a  b' -n2
mkdir -p sub; srun -n1 -D sub --export=ALL,A=1,B='2 3' -o %J.out sh -c 'echo $A $B'; cat sub/1000255.2.out
srun -n1 -l sh -c 'echo labelled; exit 5'; echo $?
"""
PRINTED = "piped\n1 1 4 a  b -n2\n1 2 3\n0: labelled\n5\n"


def test_srun_runs_one_task_with_its_options(project):
    assert run(project, CALLS)[:2] == (0, PRINTED)


@pytest.mark.parametrize(
    "text",
    [
        "srun touch made",
        "#!/bin/bash -l\n#SBATCH -t 1\nsrun touch made",
        "#!/bin/bash\n#SBATCH -t 1\nPATH=/bin:/usr/bin; srun touch made",
        "#SBATCH -t 1\nsh helper",
        "#SBATCH -t 1\nsrun helper",
        '#!/usr/bin/awk -f\nBEGIN { system("srun touch made") }',
    ],
)
def test_srun_is_found(project, text):
    (project / "helper").write_text("#!/bin/sh\nsrun touch made")
    (project / "helper").chmod(0o755)
    assert "made" in run(project, text)[2]


def test_exclusive_steps_wait_for_a_free_core(project):
    step = "srun -n1 --exclusive sh -c 'mkdir busy && sleep 0.05 && rmdir busy && echo done'"
    assert run(project, f"#SBATCH -n 1\nfor n in 1 2 3; do {step} & done; wait")[:2] == (0, "done\n" * 3)


@pytest.mark.parametrize(
    ("call", "why"),
    [
        ("srun -n $TWO touch made", "srun: 2 tasks"),
        ("srun -N $TWO touch made", "srun: -N 2"),
        ("SLURM_NTASKS=2 srun touch made", "srun: 2 tasks"),
        ("srun touch made : true", "srun: ':' joins several commands"),
        ("srun --time$NOTHING=1 touch made", "srun: --time is not supported"),
        ("srun -c 2 touch made", "srun: --cpus-per-task: expected 1 to the job's 1 cores, got 2"),
        ("srun --gpus=1 touch made", "srun: --gpus 1: a step gets all of the job's GPUs"),
        ("srun --export=NONE touch made", "srun: --export must begin with ALL"),
        *[("sbatch next.sh", "sbatch: this is not Slurm")] * (not shutil.which("sbatch")),
    ],
)
def test_a_call_that_is_refused_fails_the_task_though_the_script_goes_on(project, call, why):
    code, log, files = run(project, f"#SBATCH -t 1\n{call} 2>/dev/null\necho finished", TWO="2")
    assert code == 1 and f"finished\nsynod: the task fails because of {why}" in log and not files


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("#SBATCH -n 4\nsrun ./a", "2: srun: 4 tasks"),
        ("#SBATCH -n 4\ncd x && time srun -n $SLURM_NTASKS ./a", "2: srun: 4 tasks"),
        ("a \\\n b\nif srun -u \\\n -N2 ./a; then :; fi", "3: srun: -N 2"),
        ("x=$(srun --mem=1G ./a)", "1: srun: '--mem' is not supported"),
        ("/usr/bin/srun ./a", "1: srun: write srun without /usr/bin/"),
        ("#!/bin/sh -l\nsrun ./a", "2: srun: this login shell may not find it"),
    ],
)
def test_what_the_text_shows_is_refused_at_submission(text, error):
    with pytest.raises(InputInvalid, match=re.escape(f"a.sh:{error}")):
        read_job(text.encode(), "a.sh", "/a.sh")


def test_comments_strings_and_variables_are_not_refused_at_submission():
    text = "#SBATCH -n 4\n# srun a\necho 'a; srun b' srun c\nsrun $OPTIONS a\nsrun -c $(nproc) -n1 a -n 2"
    assert read_job(text.encode(), "a.sh", "/a.sh")
