"""What a script gets from the command line and from its ``#SBATCH`` lines, and arrays over values."""

import random
import re
import subprocess
from contextlib import nullcontext

import click
import pytest

from synod.cli.habits import hint_for
from synod.cli.job import run_job
from synod.cli.job_file import load_job
from synod.files.json_text import InputInvalid
from synod.jobs.file import Given, read_job
from tests.harness.sets import in_ci

SLURM = """\
#!/bin/sh
#SBATCH -J "my sweep" --array=1-9:4,20%2   # four tasks
#SBATCH --mem-per-cpu 1G -c2
#SBATCH --time=1-02:03 --gres=gpu:a100:2
#SBATCH --partition=long --requeue
#SYNOD constraints='attribute:gpu == a100'
env | sed -n 's/^SLURM_//p'
#SBATCH --mem=1T
"""


def read(text, name="a.sh", notes=None, **given):
    return read_job(
        text.encode(), name, f"/nowhere/{name}", Given(**given), ([] if notes is None else notes).append
    )


def output(step, directory, **variables):
    [main] = step.definition["containerDefinitions"]
    variables |= {each["name"]: each["value"] for each in main.get("environment", ())}
    command = main["entryPoint"] + main["command"]
    return subprocess.check_output(
        command, cwd=directory, env=variables | {"PATH": "/usr/bin:/bin"}, text=True
    )


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_slurms_lines_take_effect(line_end, tmp_path):
    submission = read(SLURM.replace("\n", line_end), notes=(notes := []))
    [only] = submission.steps
    assert [only.step.value(index) for index in range(only.step.count)] == ["1", "5", "9", "20"]
    assert (submission.name, only.step.parallel, only.step.timeout_s) == ("my_sweep", 2, 93_780)
    assert (only.definition["cpu"], only.definition["memory"]) == ("2048", "2048")
    assert only.definition["containerDefinitions"][0]["resourceRequirements"][0]["value"] == "2"
    assert notes == ["a.sh:8: #SBATCH is ignored after the first command, as in Slurm"]
    told = output(
        only, tmp_path, SYNOD_JOB="my-j-0000ff", SYNOD_ATTEMPT="2", SYNOD_TASK_INDEX="1", SYNOD_TASK_VALUE="5"
    )
    assert set(told.split()) == {
        *("JOB_NAME=my_sweep", "JOB_ID=100025500001", "RESTART_COUNT=1", "SUBMIT_DIR=/nowhere"),
        *("PROCID=0", "LOCALID=0", "NODEID=0", "NNODES=1", "JOB_NUM_NODES=1"),
        *(
            "CPUS_PER_TASK=2",
            "CPUS_ON_NODE=2",
            "MEM_PER_NODE=2048",
            "ARRAY_JOB_ID=1000255",
            "ARRAY_TASK_ID=5",
        ),
        *("ARRAY_TASK_COUNT=4", "ARRAY_TASK_MIN=1", "ARRAY_TASK_MAX=20", "ARRAY_TASK_STEP=4"),
    }


@pytest.mark.parametrize(
    ("time", "seconds"),
    [("5", 300), ("0:30", 60), ("1:2:3", 3_780), ("1-2", 93_600), ("1-2:3:4", 93_840), ("0", None)],
)
def test_slurms_times(time, seconds):
    assert read(f"#SBATCH -t {time}\n", "sweep").steps[0].step.timeout_s == seconds


@pytest.mark.parametrize(
    ("options", "cores", "mib", "gpus", "variables"),
    [
        ("--ntasks=16 --mem-per-cpu=2G", 16, 32_768, 0, "16 1"),
        ("-n 2 -c 3 --mem=1G --gpus-per-task=2", 6, 1_024, 4, "2 3"),
        ("--nodes=1 --ntasks-per-node=4 --gpus=1", 4, 0, 1, "4 1"),
        ("--nodes=1-4 --ntasks=4 --mem-per-cpu=1G", 4, 4_096, 0, "4 1"),
        ("--ntasks=1", 0, 0, 0, "1 1"),
        ("--gres=gpu:2080ti:2\n#SYNOD constraints=distinctInstance", 0, 0, 2, "1"),
        ("--gres=gpu:1g.10gb:1,gpu:2\n#SYNOD constraints=distinctInstance", 0, 0, 3, "1"),
        ("--mem=1G#2G -c 8\n #SBATCH --mem=3G", 0, 1_024, 0, "1"),
    ],
)
def test_slurms_amounts(options, cores, mib, gpus, variables, tmp_path):
    [only] = read(f"#SBATCH {options}\necho $SLURM_NTASKS $SLURM_CPUS_PER_TASK").steps
    asked = only.definition["containerDefinitions"][0].get("resourceRequirements", [{"value": 0}])[0]["value"]
    amounts = only.definition.get("cpu", 0), only.definition.get("memory", 0), asked
    assert [*map(int, amounts)] == [cores * 1_024, mib, gpus]
    assert output(only, tmp_path, SYNOD_JOB="j-1").strip() == variables


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (" #SBATCH -t 1", "a.sh:1: #SBATCH is ignored if it is indented"),
        ("#SBATCH -t 1", ""),
        ("#SBATCH -t 1\n#SYNOD working_directory=..", ""),
        (
            "TOKEN=${TOKEN:-x}",
            'it reads TOKEN, but a job does not inherit your environment: pass -e TOKEN="$TOKEN"',
        ),
        ("#!/bin/python\nos.environ.get('TOKEN')", "it reads TOKEN"),
        ("TOKEN=1; echo $TOKEN $HOME $UNSET", ""),
        ("#SYNOD environment.TOKEN=1\necho $TOKEN", ""),
        ('cd "$(dirname "$0")/.."', "it uses a path above its directory"),
        ("v=$(git rev-parse HEAD)", "it runs git"),
        ("# ../a $TOKEN\necho {1..3} wait...", ""),
    ],
)
def test_a_script_that_would_differ_from_its_callers_run_gets_a_warning(text, warning):
    read(text, notes=(notes := []), directory="/", variables={"TOKEN": "t", "HOME": "/"})
    assert warning in "".join(notes) if warning else not notes


def test_a_script_that_starts_where_it_was_submitted_has_that_as_its_submit_directory(tmp_path):
    [only] = read("#SBATCH -t 1\n#SYNOD working_directory=..\necho $SLURM_SUBMIT_DIR", directory="/").steps
    assert output(only, tmp_path, SYNOD_JOB="j-1") == "/\n"


@pytest.mark.parametrize(
    ("caller", "line", "start"),
    [
        (".", "#SBATCH -t 1", "."),
        ("scripts/a b", "#SBATCH -t 1", "scripts/a b"),
        (".", "#SBATCH --chdir=scripts", "scripts"),
    ],
)
def test_a_slurm_script_starts_where_slurm_would_start_it(tmp_path, caller, line, start):
    (tmp_path / "scripts/a b").mkdir(parents=True)
    text, given = f'{line}\necho "$PWD:$SLURM_SUBMIT_DIR"', Given(directory=str(tmp_path / caller))
    [only] = read_job(text.encode(), "a.sh", f"{tmp_path}/scripts/a.sh", given).steps
    (elsewhere := tmp_path / "task").mkdir()
    assert output(only, elsewhere, SYNOD_JOB="j-1") == f"{tmp_path / start}:{tmp_path / caller}\n"


def test_a_slurm_script_whose_files_lack_the_callers_directory_is_refused():
    with pytest.raises(InputInvalid, match=r"a\.sh:2: files: Slurm would start the script in /, "):
        read("#SBATCH -t 1\n#SYNOD files", directory="/")
    assert read("#SBATCH -t 1\n#SYNOD files working_directory=.", directory="/").steps


@pytest.mark.parametrize(
    ("option", "advice"),
    [
        ("--dependency=afterok:prep", "use --after JOB, or add a line #SBATCH --dependency="),
        ("--time=5", "add a line #SBATCH --time="),
        ("--partition=short", "add a line #SYNOD pool="),
        ("--test-only", "--dry-run"),
    ],
)
def test_an_option_of_sbatch_on_the_command_line_names_its_replacement(option, advice):
    with pytest.raises(click.NoSuchOption) as raised:
        run_job.make_context("run", ["b.sh", option])
    assert advice in (hint := hint_for(raised.value)) and "put --" not in hint


def test_slurms_variables_and_directory(tmp_path):
    (tmp_path / "work").mkdir()
    text = "#SBATCH --export=A=1,B=2 --chdir=work\n#SYNOD environment.B=3\necho $A $B $PWD"
    [only] = read(text, directory=str(tmp_path)).steps
    assert output(only, tmp_path, SYNOD_JOB="j-1") == f"1 3 {tmp_path}/work\n"


@pytest.mark.parametrize(
    ("text", "reader"),
    [
        ("echo $MODE", "it"),
        ("srun python3 train.py", "lib/options.py"),
        ('python3 "$SLURM_SUBMIT_DIR/train.py"', "lib/options.py"),
        ('if [ -z "$MODE" ]; then MODE=debug; fi', "it"),
        ("export MODE=src:$MODE", "it"),
        ('echo "MODE=[$MODE]"', "it"),
        ("echo MODE=?; python3 train.py", "lib/options.py"),
        ("DATA=data.csv; python3 train.py", "lib/options.py"),
        ("python3 member.py", "lib/options.py"),
        ("python3 -m lib.options", "lib/options.py"),
        ("cd lib; python3 options.py", "lib/options.py"),
        ("./tool", "tool"),
        ("source ./notes.md", "notes.md"),
        ("tar czf a.tgz notes.md ./notes.md", ""),
        ("MODE=a; MODE=$MODE:b; echo $MODE", ""),
        ("MODE=quick python3 train.py", ""),
        ("python3 other.py", ""),
        ("#SBATCH --export=NONE\npython3 train.py", ""),
        ("#SYNOD secrets.MODE=mode\npython3 train.py", ""),
    ],
)
def test_a_slurm_script_that_would_miss_its_callers_variable_is_refused(text, reader, tmp_path, monkeypatch):
    monkeypatch.setenv("MODE", "full")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lib").mkdir()
    (tmp_path / "train.py").write_text("from lib.options import MODE")
    (tmp_path / "member.py").write_text("from lib import (\n    a,\n    options,\n)")
    (tmp_path / "data.csv").write_text("".join(f"{number},{number}.5\n" for number in range(10_000)))
    (tmp_path / "notes.md").write_text("Set $MODE.")
    (tmp_path / "tool").write_text("#!/bin/sh\necho $MODE")
    (tmp_path / "other.py").write_text("os.getenv('HOME'), os.getenv('NOT_SET_ANYWHERE')")
    (tmp_path / "lib/options.py").write_text("MODE=os.environ.get('MODE', 'quick')")
    (tmp_path / "a.sh").write_text(f"#SBATCH -t 1\n{text}")
    with (
        pytest.raises(Exception, match=f"{reader} reads MODE, .*secrets.*--export=MODE .*in the clear")
        if reader
        else nullcontext()
    ):
        assert "full" not in str(
            load_job("a.sh").steps[0].definition["containerDefinitions"][0].get("environment")
        )


def test_a_slurm_script_with_too_much_code_to_check_is_refused(monkeypatch):
    monkeypatch.setattr("synod.jobs.surprises.FILES_MAX", 1)
    with pytest.raises(InputInvalid, match="too much code"):
        read("#SBATCH -t 1\npython3 a.py", directory="/", read=lambda _path: "import b, c")


def test_a_slurm_script_gets_only_the_variables_that_it_exports(tmp_path):
    text = "#SBATCH --export=MODE,UNSET\necho $MODE ${UNSET-no} ${TOKEN-no}"
    [only] = read(text, directory=str(tmp_path), variables={"MODE": "full", "TOKEN": "t"}).steps
    assert output(only, tmp_path, SYNOD_JOB="j-1") == "full no no\n"


def test_a_singletons_array_runs_one_task_at_a_time():
    submission = read("#SBATCH -a 1-9%3 -d singleton")
    assert submission.singleton and submission.steps[0].step.parallel == 1


def test_memory_for_each_core_follows_the_command_line():
    assert (
        read("#SBATCH --mem-per-cpu=1G -c 2\n", sizes={"cpu": "4 vCPU"}).steps[0].definition["memory"]
        == "4096"
    )


def test_the_command_line_counts_before_synods_lines_and_those_before_slurms(tmp_path):
    text = "#SBATCH --mem=1G -t 1 -c 4\n#SYNOD memory=2G timeout=5 environment.A=1 environment.B=2\n"
    text += 'printf "%s|" $A $B $SLURM_MEM_PER_NODE "$@"'
    arguments, sizes = ("a b", "", "$(x)'", "-e"), {"memory": "3G", "count": "7"}
    [only] = read(text, arguments=arguments, environment={"B": "3"}, sizes=sizes).steps
    assert (only.step.timeout_s, only.step.count, only.definition["cpu"]) == (5, 7, "4096")
    assert output(only, tmp_path, SYNOD_JOB="j-1") == "1|3|3072|a b||$(x)'|-e|"


@pytest.mark.parametrize(
    ("text", "name", "values"),
    [
        ("tasks: {a: {command: x, values: [b c, 007, 1.10, no]}}", "a.yaml", ["b c", "007", "1.10", "no"]),
        ("tasks: {a: {command: x, values: 3-5}}", "a.yaml", ["3", "4", "5"]),
        ("#SYNOD values=3-4,9\n", "a.sh", ["3", "4", "9"]),
        ("#SYNOD values=chr1,chr2\n", "a.sh", ["chr1", "chr2"]),
        ("#SYNOD values=01,02\n", "a.sh", ["01", "02"]),
    ],
)
def test_an_array_over_values(text, name, values):
    [step] = read(text, name).job().steps
    assert [step.value(index) for index in range(step.count)] == values


TWO = "tasks: {a: {command: x}, b: {command: y}}"


@pytest.mark.parametrize(
    ("text", "given", "error"),
    [
        ("\n#SBATCH --array=3-1\n", {}, "a.sh:2: --array: expected numbers and rising ranges"),
        ("\n#SBATCH --array=0-100000\n", {}, "a.sh:2: --array: expected 1 to 100000 values, got 100001"),
        ("\n#SBATCH --array=1-2%x\n", {}, "a.sh:2: --array: expected"),
        ("\n#SBATCH --mem=lots\n", {}, "a.sh:2: --mem: expected a size such as 500M or 4G, got 'lots'"),
        ("\n#SBATCH --time=1h\n", {}, "a.sh:2: --time: expected minutes"),
        ("#SYNOD values=a count=2\n", {}, "a.sh:1: count: it cannot be combined with values"),
        ("#SYNOD memory=1G max_memory=2G\n", {}, "a.sh:1: max_memory: it has no effect unless attempts"),
        ("true", {"sizes": {"memory": "4X"}}, "--memory: expected MiB"),
        ("#SBATCH -N 2", {}, "a.sh:1: --nodes: a script runs on one machine"),
        ("#SBATCH -n 4 --ntasks-per-node=2", {}, "a.sh:1: --ntasks-per-node: it is below --ntasks"),
        (
            "#SBATCH -p long",
            {},
            "a.sh:1: --partition is not supported: remove it, or add a line #SYNOD pool=",
        ),
        ("#SBATCH --exclusive", {}, "a.sh:1: --exclusive is not supported"),
        ("#SBATCH --mail-type=FAIL", {}, "a.sh:1: --mail-type is not supported"),
        ("#SBATCH --no-requeue", {}, "a.sh:1: --no-requeue is not supported"),
        ("#SBATCH --ouput=a", {}, "a.sh:1: #SBATCH: unknown option '--ouput'; did you mean --output?"),
        ("#SBATCH -t 1 hetjob", {}, "a.sh:1: #SBATCH: unknown option 'hetjob'"),
        ("#SBATCH --requeue now", {}, "a.sh:1: --requeue: expected no value"),
        ("#SBATCH -t 1\n#SBATCH --time=2", {}, "a.sh:2: --time: line 1 gives it another value"),
        ("#SBATCH --mem=1G --mem-per-cpu=1G", {}, "a.sh:1: --mem-per-cpu: it contradicts --mem"),
        ("#SBATCH --mem=0", {}, "a.sh:1: --mem: 0 is not supported: add a line #SYNOD memory="),
        ("#SBATCH -G a100:1", {}, "a.sh:1: --gpus: the type a100 is not supported"),
        ("#SBATCH --gres=lscratch:10", {}, "a.sh:1: --gres: only gpu is supported"),
        ("#SBATCH --export=ALL,A=1", {}, "a.sh:1: --export: a job does not inherit your environment"),
        ("#SBATCH -d aftercorr:1", {}, "a.sh:1: --dependency: expected afterok:JOB"),
        ("#SBATCH -d afterok:1?afterok:2", {}, "a.sh:1: --dependency: alternatives with ? are not"),
        ("#SBATCH -d after:1+5", {}, "a.sh:1: --dependency: a delay with + is not"),
        ("#SBATCH -d afterok:1_2", {}, "a.sh:1: --dependency: a single task of an array is not"),
        ("#SBATCH -d afterok:$ID", {}, "a.sh:1: --dependency: expected the id or name of a job"),
        ("#SBATCH -o %q", {}, "a.sh:1: --output: expected only the patterns"),
        ("#SBATCH -e ../a", {}, "a.sh:1: --error: expected an absolute path, or one inside"),
        ("#SBATCH -o /a\n#SYNOD image=x", {}, "a.sh:1: --output: '/a' is deleted with the container"),
        ("#PBS -l nodes=1", {}, "a.sh:1: #PBS lines are not supported"),
        (
            'tasks: {a: {command: "#!/bin/sh\\n#SBATCH -t 1\\n"}}',
            {},
            "a.yaml:1: tasks.a.command: #SBATCH and",
        ),
        (
            "tasks: {a: {command: x, priority: 1}}\npriority: 2",
            {},
            "a.yaml:1: tasks.a.priority: expected at least",
        ),
        (TWO, {"sizes": {"cpu": "1"}}, "--cpu: it is for a job of one step, and this has 2"),
        (TWO, {"arguments": ("x",)}, "a.yaml: only a script takes arguments"),
    ],
)
def test_a_fault_is_named(text, given, error):
    with pytest.raises(InputInvalid, match=f"^{re.escape(error)}"):
        read(text, "a.yaml" if text.startswith("tasks") else "a.sh", **given)


@pytest.mark.parametrize("count", in_ci(1, [400, 1_500]))
def test_mutated_slurm_lines_give_a_valid_job_or_a_refusal(count):
    rng, pieces = random.Random(1), [*"-=:%,'\" \n0²", "9" * 30, "--", "gpu", "-a", "-t", "-G", "--gres"]
    for _ in range(count):
        text = SLURM
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(10, 170)
            text = text[:at] + rng.choice(pieces) + text[at + rng.randrange(4) :]
        try:
            submission = read(text)
        except InputInvalid as error:
            problem = not re.match(r"a\.sh:\d+: ", str(error)) and error
        else:
            problem = submission.problem()
        assert not problem, text
