"""Scripts behave as jobs as they do in a shell, on machines with their directory (near) and without (far)."""

import shutil
import stat
import subprocess
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.agent.directories.driven import CONFINED, PLAIN
from tests.agent.store.scripts import PROJECT, SAID_BEFOREHAND, SCRIPTS
from tests.agent.store.test_files_travel import cluster, job_file, on, project, run_without, synod
from tests.dockerd import IMAGE
from tests.harness.sets import long

pytestmark = pytest.mark.system

__all__ = ["cluster", "project", "synod"]

ARGUMENTS = ("a b", "", "$c")


def checkout(top, name):
    (top / "project").mkdir(parents=True)
    (top / "shared.txt").write_text("shared\n")
    first, _, rest = SCRIPTS[name].partition("\n")
    script = f"{first}\n#SYNOD constraints='attribute:machine == {PLAIN}'\n{rest}\n"
    for path, (text, mode) in {**PROJECT, name: (script, 0o555)}.items():
        (file := top / "project" / path).parent.mkdir(exist_ok=True)
        file.write_text(text)
        file.chmod(mode)
    (top / "project/private").chmod(0o700)
    subprocess.run("git init -q && git add -f lib", shell=True, cwd=top / "project", check=True)
    return top / "project"


def contents(top):
    return {
        str(path.relative_to(top)): (
            stat.filemode(path.lstat().st_mode),
            path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes(),
        )
        for path in top.rglob("*")
        if not {".git", "__pycache__"} & {*path.parts}
    }


def test_twenty_scripts_give_the_same_files_and_output_or_the_submission_says_why_not(
    project, synod, tmp_path, monkeypatch
):
    assert len(SCRIPTS) == 20
    monkeypatch.setenv("FLAVOUR", "mint")
    submitted = {}
    for name in SCRIPTS:
        for where in ("near", "far"):
            directory = checkout(tmp_path / name / where, name)
            sent = synod("job", "run", "--hold", "--id", str(directory / name), *ARGUMENTS)
            assert sent.code == 0, sent
            if where == "far":
                directory = directory.parent.rename(tmp_path / name / "laptop") / "project"
            assert synod("job", "release", sent.out.strip()).code == 0
            submitted[name, where] = sent.out.strip(), directory, sent.err

    def as_job(job, directory):
        synod("job", "wait", job)
        [attempt] = synod("job", "attempts", job, "--json").json["attempts"]
        if synod("job", "fetch", job, "--to", str(fetched := tmp_path / job)).code == 0 and fetched.exists():
            subprocess.run(["cp", "-a", f"{fetched}/main/.", directory], check=True)
        log = synod("job", "logs", job).out.replace("main[0]#1 | ", "")
        return attempt["exit_code"], log.rstrip(), contents(directory)

    for name in SCRIPTS:
        directory = checkout(tmp_path / name / "direct", name)
        done = subprocess.run(
            [f"./{name}", *ARGUMENTS], cwd=directory, input="", capture_output=True, text=True, check=False
        )
        assert not done.stderr and done.returncode == {"fails.sh": 1, "options.py": 3}.get(name, 0)
        direct = done.returncode, done.stdout.rstrip(), contents(directory)
        for where in ("near", "far"):
            job, directory, said = submitted[name, where]
            if reason := SAID_BEFOREHAND.get((name, where)):
                assert reason in said and as_job(job, directory) != direct
            else:
                assert "warning" not in said or name == "above.sh"
                assert as_job(job, directory) == direct, (name, where)
            assert "`synod job fetch` gets" in said


USERS = {
    "plain": on(PLAIN),
    "confined": on(CONFINED),
    "sandbox": f"sandbox: true, {on(PLAIN)}",
    "root in an image": f"image: '{IMAGE}'",
    "a number in an image": f"image: '{IMAGE}', user: '4321'",
    "a name in an image": f"image: '{IMAGE}', user: nobody",
}


@pytest.mark.parametrize(
    "user",
    [
        *map(long, ["sandbox", "a number in an image", "root in an image"]),
        "plain",
        "confined",
        "a name in an image",
    ],
)
def test_modes_links_and_paths_outlast_files_checkpoints_inputs_and_a_fetch(project, synod, user):
    (project / "data").chmod(0o700)
    (project / "data/in.txt").chmod(0o600)
    (project / "make.sh").write_text("""\
show() { stat -c %a "$1" "$1/in.txt" | xargs; [ -O "$1/in.txt" ]; cat "$1/in.txt" >/dev/null; }
if [ $SYNOD_STEP = join ]; then
    show "$SYNOD_INPUTS"/make/*/data; cmp "$SYNOD_INPUTS"/make/*/latest "$SYNOD_INPUTS/make/data/in.txt"
    [ "$(find "$SYNOD_INPUTS" -name data)" = "$SYNOD_INPUTS/make/data" ] && [ ! -L "$SYNOD_INPUTS/make/data" ]
elif [ $SYNOD_ATTEMPT = 1 ]; then
    show data; echo more >> data/in.txt; cp -a data "$SYNOD_CHECKPOINT"
    ln -s "$SYNOD_CHECKPOINT/data/in.txt" "$SYNOD_CHECKPOINT/latest"
    echo "$SYNOD_CHECKPOINT/latest" > "$SYNOD_CHECKPOINT/newest"
    exit 1
else
    show "$SYNOD_CHECKPOINT/data"; tail -n 1 "$(cat "$SYNOD_CHECKPOINT/newest")"
    cp -a "$SYNOD_CHECKPOINT/data" "$SYNOD_OUTPUT"; ln -s "$SYNOD_OUTPUT/data/in.txt" "$SYNOD_OUTPUT/latest"
fi
""")
    step = f"command: sh -e make.sh, {USERS[user]}"
    (file := project / "job.yaml").write_text(
        f"files: true\ntasks:\n  make: {{{step}, values: [north], attempts: 2, retry_delay: 1ms}}\n"
        f"  join: {{{step}, after: make}}\n"
    )
    log = run_without(project, synod, str(file))[1]
    assert sorted(log.splitlines()) == [
        "join[0]#1 | 700 400",
        "make[0]#1 | 700 600",
        "make[0]#2 | 700 600",
        "make[0]#2 | more",
    ]
    assert synod("job", "wait", "job").code == synod("job", "fetch", "job", "--to", "out").code == 0
    assert Path("out/make/0/latest").readlink() == Path("data/in.txt")
    assert stat.S_IMODE(Path("out/make/latest").stat().st_mode) == 0o600


@pytest.mark.parametrize("files", ["true", "false"])
def test_a_containers_user_owns_its_output_and_checkpoint(project, synod, files):
    """``cp -a`` and ``tar`` set the mode and times of the directory that they fill."""
    step = f"command: chmod 755 $SYNOD_OUTPUT $SYNOD_CHECKPOINT, {USERS['a name in an image']}"
    ended = synod("job", "run", job_file(project, step, f"files: {files}"), "--wait")
    assert ended.code == 0, ended


def test_what_a_lone_script_writes_far_away_is_fetched_but_not_its_scratch(project, synod):
    shutil.rmtree(project)
    project.mkdir()
    scratch = "mkdir -p v __pycache__; >v/pyvenv.cfg >__pycache__/a; mkfifo p; >~/.netrc; ln -s /etc e"
    (project / "lone.sh").write_text(
        f"#SYNOD constraints='attribute:machine == {CONFINED}'\n{scratch}; echo 1 > a"
    )
    assert "`synod job fetch` gets" in run_without(project, synod, str(project / "lone.sh"))[0]
    assert "`synod job fetch lone-" in synod("job", "wait", "lone").out
    assert synod("job", "fetch", "lone", "--to", "out").code == 0
    assert [*Path("out/main").iterdir()] == [Path("out/main/a")]


@pytest.mark.parametrize(
    ("command", "top", "fetched", "why"),
    [
        ("touch a $SYNOD_OUTPUT/b", "", ["b"], "write it to $SYNOD_OUTPUT to keep it"),
        ("truncate -s 2G a", "", [], "it is over 1024 MiB"),
        ("touch a; exit 1", "", [], "after a failure only $SYNOD_CHECKPOINT is kept"),
        ("touch a", "files: true", [], ""),
    ],
)
def test_a_job_names_what_it_wrote_far_away_and_lost_unless_it_asked_for_a_copy(
    project, synod, tmp_path, command, top, fetched, why
):
    run_without(project, synod, job_file(project, f"command: '{command}', {on(PLAIN)}", top))
    ended = synod("job", "wait", "job")
    assert ended.code == ("exit 1" in command) and (f"is lost ('a'): {why}" in ended.out) is bool(why)
    synod("job", "fetch", "job", "--to", "out")
    assert [path.name for path in tmp_path.glob("out/main/*")] == fetched


def test_a_directory_that_confined_tasks_can_only_read_is_named_before_and_in_the_log(
    project, synod, monkeypatch
):
    worker = Mock(roles=["worker"], no_confine=False)
    monkeypatch.setattr("synod.cli.job_files.MachineFolder", lambda: Mock(read=lambda: worker))
    with tempfile.TemporaryDirectory() as top:  # other users do not get through pytest's directories
        Path(top).chmod(0o755)
        shared = shutil.copytree(project, Path(top, "project"))
        ended = synod(
            "job", "run", job_file(shared, f"command: cp -a data/. $SYNOD_OUTPUT, {on(CONFINED)}"), "--wait"
        )
    assert ended.code == 0 and f"who cannot write to {shared}" in ended.err
    assert f"this task's user cannot write to {shared}" in synod("job", "logs", "job").out
