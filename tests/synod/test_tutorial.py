"""docs/from-image-to-url.md works as it stands, with the tests' own engine, image and ports."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.dockerd import IMAGE

PAGE = Path(__file__).parents[2] / "docs" / "from-image-to-url.md"


def test_from_an_image_to_a_url(docker, tmp_path):
    page = PAGE.read_text().replace("busybox:1.37", IMAGE).replace("8080", "17080")
    page = page.replace(
        "synod up ", f"synod up --base-port 17400 --timeout 120 --docker-socket {docker.socket} "
    )
    [compose] = re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
    (tmp_path / "compose.yaml").write_text(compose)
    steps = re.findall(r"^\$ (.*)\n(?:(\w+)\n)?", page, re.MULTILINE)
    assert [shown for _, shown in steps if shown] == ["hello", "goodbye", "hello"]

    def run(command):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "no_proxy": "127.0.0.1"}
        return subprocess.run(
            command, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True
        )

    try:
        for command, shown in steps:
            done = run(command)
            assert done.returncode == 0, done
            assert not shown or done.stdout == f"{shown}\n", done
    finally:
        run("synod down")
        docker.remove_containers()
