"""The README's commands and files, for the tests that run them."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.dockerd import IMAGE, Dockerd
from tests.synod.cli.conftest import Done

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
STEPS: list[tuple[str, str]] = re.findall(r"^\$ (.*?)(?: +# .*)?\n((?:[^$`].*\n)*)", README, re.MULTILINE)
"""Each command, with the output that is shown for it."""


def block(language: str) -> str:
    [text] = re.findall(rf"^```{language}\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
    return text


def recipe(target: str, venv: str = sys.prefix) -> list[str]:
    """Return the command that the README's ``make TARGET`` runs, in that virtual environment."""
    [words] = [command.split() for command, _ in STEPS if command.split()[:2] == ["make", target]]
    options = ["--dry-run", f"VENV={venv}", "STAMP=", "RUNTIME="]
    # The variables of a make that runs these tests, such as ARGS, must not reach this one.
    environment = {"PATH": os.environ["PATH"]}
    return shlex.split(subprocess.check_output([*words, *options], cwd=ROOT, env=environment, text=True))


ELSEWHERE = ("make test", "make chaos")
"""Run by ``.ci/run`` and by ``chaos/test_run.py``."""
WEB_SERVER = "sh -c 'echo welcome > /tmp/index.html; trap exit TERM; httpd -f -p 80 -h /tmp & wait'"
FILES = {
    "claim.py": block("python").replace(":740", ":1000"),
    "nightly.yaml": block("yaml").replace("count: 200", "count: 4"),  # tests/hosts runs all 200
    "fetch.sh": "#!/bin/sh\n",
    "crunch.sh": '#!/bin/sh\n[ "$1" -lt 4 ]\n',
    "report.py": "",
}


def adapted(command: str) -> str:
    if command == "make up":
        return f"{shlex.join(recipe('up', '.venv'))} --detach --base-port 10000 --timeout 120"
    if "--image nginx" in command:
        command = f"{command.replace('nginx', IMAGE)} -- {WEB_SERVER}"
    return command.replace("8080", "10880").replace("curl", "curl --fail --noproxy localhost")


def furnish(docker: Dockerd, folder: Path, venv: str) -> dict[str, str]:
    """Write the files that the commands need, and return their variables."""
    (folder / ".venv").symlink_to(venv)
    for name, text in FILES.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    return {
        "PATH": f"{venv}/bin:{os.environ['PATH']}",
        "DOCKER_HOST": f"unix://{docker.socket}",
        "SYNOD_DETECT": "1",
        "SYNOD_IGNORE_IMAGES": "",
    }


def follow(docker: Dockerd, folder: Path, venv: str, words_for: Callable[[str], list[str]]) -> None:
    """Run the commands in ``folder`` and check their output. ``words_for`` says how to start each one."""
    environment = os.environ | furnish(docker, folder, venv)

    def run(command: str) -> Done:
        words = words_for(command)
        done = subprocess.run(words, cwd=folder, env=environment, input="", capture_output=True, text=True)
        return Done(done.returncode, done.stdout, done.stderr)

    check_steps(docker, run)


def check_steps(docker: Dockerd, run: Callable[[str], Done]) -> None:
    assert dict(STEPS)["python claim.py"]
    try:
        for command, shown in STEPS:
            if not command.startswith(ELSEWHERE):
                done = run(adapted(command))
                assert done.code == 0, f"{command}\n{done.out}{done.err}"
                assert not shown or done.out.strip() == shown.strip(), done
    finally:
        run("synod down")
        docker.remove_containers()
