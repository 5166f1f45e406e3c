"""A script's own path leads to its directory, and it runs as submitted whatever happens to its file."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from synod.jobs.file import read_job

# Each prints the directory and the name that its path gives, waits for a line, and says what it is.
SHELL = (
    'echo "$(cd "$(dirname "{0}")" && pwd)/${{{1}##*/}} $1"\nread line\n' + "#\n" * 9_000 + "echo submitted\n"
)
SCRIPTS = {
    "sh": "#!/bin/sh -eu\ncd /\n" + SHELL.format("$0", "0"),
    "bash": "#!/usr/bin/env bash\ncd /\n" + SHELL.format("$0", "0"),
    "bash's source": "#!/bin/bash\n" + SHELL.format("$BASH_SOURCE", "BASH_SOURCE"),
    "python": f"#!{sys.executable} -u\nimport sys\nprint(__file__, sys.argv[1]); input(); print('submitted')",
    "perl": '#!/usr/bin/perl\n$| = 1; print "$0 $ARGV[0]\\n"; <STDIN>; print "submitted\\n";\n',
}


@pytest.fixture
def top():
    with tempfile.TemporaryDirectory() as directory:  # other users do not get through pytest's
        (path := Path(directory).resolve()).chmod(0o777)
        (path / "it's $(a) %s").mkdir()
        yield path


def submit(top, text):
    (script := top / "it's $(a) %s/my script").write_text(text)
    [main] = read_job(text.encode(), script.name, str(script)).steps[0].definition["containerDefinitions"]
    return script, [*main["entryPoint"], *main["command"], "an argument"]


def start(top, command, **options):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    variables = {"PATH": "/usr/bin:/bin", "SYNOD_TASK": "7"}
    return subprocess.Popen(command, cwd=top, env=variables, text=True, **pipes, **options)


@pytest.mark.parametrize("language", SCRIPTS)
@pytest.mark.parametrize("is_edited_before", [False, True])
def test_edits_of_its_file_change_nothing(top, language, is_edited_before):
    script, command = submit(top, SCRIPTS[language])
    edited = SCRIPTS[language].replace("submitted", "rewritten")
    if is_edited_before:
        script.write_text(edited)
    with start(top, command) as task:
        hidden = ".synod-7-" * (is_edited_before and language in ("perl", "python"))
        assert task.stdout.readline() == f"{script.parent}/{hidden}{script.name} an argument\n"
        script.write_text(edited)
        assert task.communicate("\n") == ("submitted\n", "")
    assert (task.returncode, [*script.parent.iterdir()]) == (0, [script])


@pytest.mark.parametrize("shell", ["/bin/sh -e", "/bin/bash"])
def test_a_script_that_cannot_be_read_back_fails(top, shell):
    _, command = submit(top, f"#!{shell}\necho ran\n")
    (top / "cat").symlink_to("/bin/false")
    task = subprocess.run(command, cwd=top, env={"PATH": f"{top}:/usr/bin:/bin"}, capture_output=True)
    assert task.returncode and not task.stdout


def test_a_hidden_copy_gets_to_finish_after_a_stop_and_is_removed(top):
    script, command = submit(
        top,
        "#!/bin/sh\ntrap 'echo saved; exit 5' TERM\ngrep -qs ready \"$0\" && echo ready\nwhile :; do :; done",
    )
    script.unlink()
    with start(top, command, process_group=0) as task:
        assert task.stdout.readline() == "ready\n"
        os.killpg(task.pid, signal.SIGTERM)
        assert task.communicate()[0] == "saved\n"
    assert (task.returncode, [*script.parent.iterdir()]) == (5, [])


@pytest.mark.parametrize(
    ("language", "is_edited", "is_beside"), [("sh", True, True), ("perl", False, True), ("perl", True, False)]
)
def test_in_a_directory_that_the_task_can_only_read(top, language, is_edited, is_beside):
    script, command = submit(top, SCRIPTS[language])
    if is_edited:
        script.write_text("")
    script.parent.chmod(0o555)
    with start(top, command, user=None if os.geteuid() else 65_534) as task:
        output, errors = task.communicate("\n")
    assert output == f"{script if is_beside else top / script.name} an argument\nsubmitted\n"
    assert errors == "" if is_beside else "has changed, and its directory is read-only" in errors


@pytest.mark.parametrize("head", ["#!/bin/bash", "#!/bin/bash -l", "#!/bin/bash\n#SYNOD working_directory=/"])
@pytest.mark.parametrize("own", ["$0", "${BASH_SOURCE[0]}"])
def test_bash_is_not_sourced_and_finds_its_directory_after_it_has_left(top, head, own):
    script, command = submit(
        top, f'{head}\ncd /\n(return 0 2>/dev/null) || echo $LINENO >"$(dirname "{own}")/n"'
    )
    with start(top, command) as task:
        task.communicate()
    assert script.with_name("n").read_text() == f"{head.count('#') + 2}\n"


@pytest.mark.parametrize(("values", "is_warned"), [("[north]", True), ("[north, south]", False)])
def test_an_input_with_two_paths_is_warned_of(values, is_warned):
    text, warnings = f"tasks:\n  a: {{command: x, values: {values}}}\n  b: {{command: y, after: [a]}}\n", []
    read_job(text.encode(), "job.yaml", "/job.yaml", warn=warnings.append)
    assert [warning.startswith("job.yaml:2: tasks.a: it has one value") for warning in warnings] == [
        True
    ] * is_warned
