"""docs/tutorials/from-image-to-url.md works as it stands, with the tests' own engine, image and ports."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.dockerd import IMAGE

PAGE = Path(__file__).parents[2] / "docs/tutorials/from-image-to-url.md"


def test_from_an_image_to_a_url(docker, tmp_path):
    page = PAGE.read_text().replace("busybox:1.37", IMAGE).replace("8080", "10880").replace("8443", "10843")
    page = page.replace("synod up ", "synod up --base-port 10000 --timeout 120 ").replace("\\\n", "")
    steps = re.findall(r"^\$ (.*)\n((?:[^$`].*\n)*)", page, re.MULTILINE)
    answers = [shown for command, shown in steps if command.startswith("curl")]
    assert answers == ["hello\n", "hello\n", "goodbye\n", "hello\n"]
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "no_proxy": "localhost",
        "DOCKER_HOST": f"unix://{docker.socket}",
        "SYNOD_DETECT": "1",
    }

    def run(command):
        return subprocess.run(
            command, shell=True, cwd=tmp_path, env=environment, input="", capture_output=True, text=True
        )

    try:
        for command, shown in steps:
            done = run(command)
            assert done.returncode == 0, done
            assert "not listening" not in done.stdout, done
            assert not shown or done.stdout == shown, done
    finally:
        run("synod down")
        docker.remove_containers()
