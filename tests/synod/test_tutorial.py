"""docs/tutorials/from-image-to-url.md works as it stands, with the tests' own engine, image and ports."""

import os
import re
import sys
from pathlib import Path

import pytest

from tests.dockerd import IMAGE
from tests.support.typed import typed
from tests.synod.cli.conftest import synod as synod

PAGE = Path(__file__).parents[2] / "docs/tutorials/from-image-to-url.md"


@pytest.mark.long
def test_from_an_image_to_a_url(docker, synod, tmp_path, monkeypatch):
    page = PAGE.read_text().replace("busybox:1.37", IMAGE).replace("8080", "10880").replace("8443", "10843")
    page = page.replace("synod up ", "synod up --base-port 10000 --timeout 120 ").replace("\\\n", "")
    steps = re.findall(r"^\$ (.*)\n((?:[^$`].*\n)*)", page, re.MULTILINE)
    answers = [shown for command, shown in steps if command.startswith("curl")]
    assert answers == ["hello\n", "hello\n", "goodbye\n", "hello\n"]
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "no_proxy": "localhost",
        "DOCKER_HOST": f"unix://{docker.socket}",
        "SYNOD_DETECT": "1",
        "SYNOD_IGNORE_IMAGES": "",
    }
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    try:
        for command, shown in steps:
            done = typed(synod, command)
            assert done.code == 0, done
            assert "not listening" not in done.out, done
            assert not shown or done.out == shown, done
    finally:
        synod("down")
        docker.remove_containers()
