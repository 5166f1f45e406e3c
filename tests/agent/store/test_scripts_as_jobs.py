"""Scripts behave as jobs as they do in a shell, on machines with their directory (near) and without (far)."""

import io
import os
import shutil
import stat
import subprocess
import tarfile
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.directories.archives import TooLarge
from agent.directories.containers import copy_out
from agent.directories.written import OF_CONTAINER
from agent.docker.api import DockerApi
from agent.docker.options import complete
from agent.docker.spec import container_name
from cluster.records import ContainerDefinition
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions, File
from cluster.records.tasks import JobTask
from tests.agent.directories.driven import CONFINED, PLAIN
from tests.agent.store.scripts import PROJECT, SAID_BEFOREHAND, SCRIPTS
from tests.agent.store.test_files_travel import cluster, job_file, on, project, run_without, synod
from tests.dockerd import IMAGE, image_tar
from tests.harness.sets import long
from tests.support.agent.processes import local_task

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
    named = "step main also wrote what is not kept: 'e', 'p', 'v', '.netrc', '__pycache__'"
    assert named in synod("job", "show", "lone").out
    assert (done := synod("job", "fetch", "lone", "--to", "out")).code == 0 and named in done.err
    assert [*Path("out/main").iterdir()] == [Path("out/main/a")]


def fetched(synod, *words):
    """Fetch the job's outputs; return the exit code, and the files."""
    code = synod("job", "fetch", "job", "--to", "out", *words).code
    return code, sorted(
        str(path.relative_to("out")) for path in Path("out").glob("*/**/*") if not path.is_dir()
    )


@pytest.mark.parametrize(
    ("top", "steps", "files"),
    [
        (
            "files: true",
            {
                "plain": f"command: 'touch a; echo >> data/in.txt', {on(PLAIN)}",
                "boxed": f"command: 'touch a; ln -s /synod/files/a b', image: '{IMAGE}'",
                "both": "command: 'echo 1 >a; echo 2 >b; cp a b $SYNOD_OUTPUT; echo 3 >b; ln b c'",
                "last": "command: cp $SYNOD_INPUTS/plain/.written/a ., after: [plain, both]",
            },
            "both/.written/b both/.written/c both/a both/b boxed/a boxed/b last/a"
            " plain/.written/a plain/.written/data/in.txt",
        ),
        (
            "files: false",
            {"far": "command: touch a", "empty": "command: touch a, working_directory: '', files: true"},
            "empty/a far/a",
        ),
    ],
)
def test_what_any_step_writes_in_a_private_directory_is_its_output(project, synod, top, steps, files):
    lines = (f"  {name}: {{{keys}}}" for name, keys in steps.items())
    (file := project / "job.yaml").write_text("\n".join([top, "tasks:", *lines]))
    run_without(project, synod, str(file))
    assert (ended := synod("job", "wait", "job")).code == 0, ended
    assert fetched(synod) == (0, files.split())


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (
            "truncate -s 2G a",
            "(synod agent --job-directory-mib). It includes what the task wrote",
        ),
        ("truncate -s 2G a; exit 1", "its files are not kept: SYNOD_OUTPUT is over 1024 MiB"),
    ],
)
def test_a_job_that_loses_what_it_wrote_has_failed_and_says_so(project, synod, command, why):
    (file := project / "job.yaml").write_text(
        f"tasks:\n  good: {{command: touch a}}\n  main: {{command: '{command}', {on(PLAIN)}}}"
    )
    run_without(project, synod, str(file))
    assert (ended := synod("job", "wait", "job")).code == 1 and why in ended.out, ended
    assert fetched(synod) == (1, ["good/a"]) and fetched(synod, "good") == (0, ["good/a"])


def test_what_a_failed_task_left_is_fetched_apart_and_is_no_input(project, synod):
    test = "echo $SYNOD_ATTEMPT >junit.xml; touch $SYNOD_OUTPUT/a; [ $SYNOD_ATTEMPT = 3 ]"
    (file := project / "job.yaml").write_text(
        f"files: true\ntasks:\n  test: {{command: '{test}', attempts: 2, retry_delay: 1ms}}\n"
        "  clean: {command: 'ls $SYNOD_INPUTS', after: test, when: always}"
    )
    ended = synod("job", "run", str(file), "--wait")
    assert ended.code == 1 and "`synod job fetch job-" in ended.out and not synod("job", "logs", "job").out
    left = ["test.failed-2/.written/junit.xml", "test.failed-2/a"]
    assert fetched(synod) == fetched(synod) == (1, left) and Path("out", left[0]).read_text() == "2\n"
    assert synod("job", "retry", "job").code == synod("job", "wait", "job").code == 0
    assert fetched(synod) == (0, [*left, "test/.written/junit.xml", "test/a"])


@pytest.mark.parametrize("listing", ["layer", "engine"])
async def test_what_a_container_changed_in_its_working_directory_is_copied(
    docker, tmp_path, monkeypatch, listing
):
    if listing == "engine":  # as for an agent that is not root
        monkeypatch.setattr("agent.directories.containers.os.geteuid", lambda: 1)
    script = """
        echo changed >> passwd; rm group; ln -s /etc/passwd link; mkfifo pipe; touch .hidden data/new
        mkdir -p many target/release/deps; (cd many; touch $(seq 200); echo 1 >a; ln a b)
        touch target/CACHEDIR.TAG target/release/app; truncate -s 600K target/release/deps/large
    """
    local = local_task("true", task=f"changes-{listing}")
    local = replace(local, task=replace(local.task, job=JobTask(job="j", step="s", index=0, attempt=1)))
    config = {
        "Image": IMAGE,
        "Cmd": ["sh", "-ec", f"touch passwd group; {script.lstrip()}"],
        "WorkingDir": "/etc",
    }
    config |= {"Volumes": {"/etc/data": {}}, "HostConfig": {"NetworkMode": "none"}}
    async with DockerApi(docker.socket) as engine:
        await engine.start(container := await engine.create(container_name(local.id, "main"), config))
        assert await engine.wait(container, 60) == 0
        left_out = await copy_out(engine, local, tmp_path, 1 << 20)
        top = tmp_path / OF_CONTAINER
        assert left_out == ["a part of target", ".hidden", "pipe"]
        assert sorted(it.name for it in top.iterdir()) == ["data", "link", "many", "passwd", "target"]
        assert (top / "link").read_text().endswith("changed\n") and (top / "many/b").read_text() == "1\n"
        assert len([*top.glob("many/*")]) == 202 and [*top.glob("target/*/*")] == [top / "target/release/app"]
        with pytest.raises(TooLarge):
            await copy_out(engine, local, tmp_path, 2)
        await engine.remove(container)


def image_with_link():
    with tarfile.open(fileobj=(packed := io.BytesIO(image_tar(**{"srv/data/seed": b"1"}))), mode="a") as tar:
        link = tarfile.TarInfo("app")
        link.type, link.linkname = tarfile.SYMTYPE, "srv"
        tar.addfile(link)
    return packed.getvalue()


@pytest.mark.parametrize("listing", ["layer", "engine"])
@pytest.mark.parametrize("start", ["/app", "/"])
async def test_all_results_and_no_secrets_are_copied_through_links_and_from_volumes(
    docker, tmp_path, monkeypatch, listing, start
):
    if listing == "engine":
        monkeypatch.setattr("agent.directories.containers.os.geteuid", lambda: 1)
    script = """cd /app; test -s key; touch $(seq 150) $(printf 'caf\\351 caf\\350')
        touch -d 2020-01-01 data/old
        mkdir $HOME; touch $HOME/.netrc; [ $START != / ] || (cd /; touch $(seq 150))"""
    secrets = (
        *(File(path=path, content="k") for path in ("/app/key", "/app/data/key")),
        File(path="/app/mounted", content="k", is_mounted=True),
    )
    options = ContainerOptions(files=(File(path="/app/settings"),), secret_files=secrets)
    local = local_task(
        "true", task=f"links-{listing}-{len(start)}", docker_labels={OPTIONS_LABEL: options.label()}
    )
    containers = (ContainerDefinition(name="init", essential=False), *local.containers)
    local = replace(
        local,
        task=replace(local.task, job=JobTask(job="j", step="s", index=0, attempt=1)),
        definition=replace(local.definition, container_definitions=containers),
    )
    (tmp_path / "mounted").write_text("secret")
    config = {
        "Image": "with-link:1",
        "Cmd": ["sh", "-ec", script],
        "Env": ["HOME=/app/home", f"START={start}"],
        "WorkingDir": start,
        "Volumes": {"/srv/data": {}},
        "HostConfig": {"NetworkMode": "none", "Binds": [f"{tmp_path}/mounted:/app/mounted:ro"]},
    }
    async with DockerApi(docker.socket) as engine:
        await engine.import_image(image_with_link(), "with-link", "1")
        container = await engine.create(container_name(local.id, "main"), config)
        await complete(engine, local.container("main"), {"Id": container}, {"k": "secret"})
        await engine.start(container)
        assert await engine.wait(container, 60) == 0
        monkeypatch.setattr(engine, "read_archive", calls := Mock(wraps=engine.read_archive))
        await copy_out(engine, local, tmp_path, 1 << 20)
        assert calls.call_count <= 4 and not await engine.inspect(f"synod-unchanged-{container}")
        await engine.remove(container)
        await engine.remove_image("with-link:1")
    numbers = {*map(str, range(1, 151))}
    kept = {*numbers, "data/old", os.fsdecode(b"caf\xe9"), os.fsdecode(b"caf\xe8")}
    kept = {*numbers, *(f"srv/{it}" for it in kept)} if start == "/" else kept
    top = tmp_path / OF_CONTAINER
    assert {str(it.relative_to(top)) for it in top.rglob("*") if it.is_file()} == kept


@pytest.mark.parametrize(
    "keys",
    [
        f"image: '{IMAGE}'",
        f"image: '{IMAGE}', container: {{workingDirectory: /tmp}}",
        f"sandbox: true, {on(PLAIN)}",
        long(f"sandbox: true, image: '{IMAGE}'"),
    ],
)
def test_a_task_with_a_root_of_its_own_keeps_what_it_wrote_without_files(project, synod, keys):
    file = job_file(project, f"command: 'echo answer >result.txt; touch $TMPDIR/scratch', {keys}")
    assert (ended := synod("job", "run", file, "--wait")).code == 0 and "not kept" not in ended.out, ended
    assert (
        fetched(synod) == (0, ["main/result.txt"]) and Path("out/main/result.txt").read_text() == "answer\n"
    )


@pytest.mark.parametrize("keys", [f"image={IMAGE}", long(f"image={IMAGE} files"), long("sandbox"), "files"])
def test_a_slurm_script_has_srun_and_keeps_its_output_file(project, synod, keys):
    keys = keys.replace("files", "files working_directory=.")  # it is submitted from another directory
    (script := project / "job.sh").write_text(f"#SYNOD {keys}\n#SBATCH -o logs/%x.out\nsrun -n1 echo ran")
    assert (ended := synod("job", "run", str(script), "--wait")).code == 0, ended
    assert (
        fetched(synod) == (0, ["main/logs/job.out"]) and Path("out/main/logs/job.out").read_text() == "ran\n"
    )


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
