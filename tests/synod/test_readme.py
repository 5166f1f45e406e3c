"""The README's commands and its client work as they stand, with the tests' own engine, image and ports."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys

from tests.dockerd import IMAGE
from tests.support.readme import STEPS, block, recipe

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
        return f"{shlex.join(recipe('up'))} --detach --base-port 10000 --timeout 120"
    if "--image nginx" in command:
        command = f"{command.replace('nginx', IMAGE)} -- {WEB_SERVER}"
    return command.replace("8080", "10880").replace("curl", "curl --fail --noproxy localhost")


def test_the_readme(docker, tmp_path):
    (tmp_path / ".venv").symlink_to(sys.prefix)
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    environment = os.environ | {
        "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}",
        "DOCKER_HOST": f"unix://{docker.socket}",
        "SYNOD_DETECT": "1",
    }

    def run(command):
        program, *arguments = shlex.split(command)
        # The harness forks `python -m synod` from a server that has done its imports.
        words = (
            [sys.executable, "-m", "synod", *arguments]
            if program.endswith("synod")
            else ["sh", "-c", command]
        )
        return subprocess.run(words, cwd=tmp_path, env=environment, input="", capture_output=True, text=True)

    assert dict(STEPS)["python claim.py"]
    try:
        for command, shown in STEPS:
            if not command.startswith(ELSEWHERE):
                done = run(adapted(command))
                assert done.returncode == 0, done
                assert not shown or done.stdout.strip() == shown.strip(), done
    finally:
        run("synod down")
        docker.remove_containers()
