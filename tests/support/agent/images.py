"""Images made from the tests' own, without a registry or a builder."""

from __future__ import annotations

import subprocess

from tests.dockerd import IMAGE, Dockerd


def docker(engine: Dockerd, *words: str) -> str:
    command = ["docker", "--host", f"unix://{engine.socket}", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def derived_image(engine: Dockerd, name: str, *instructions: str) -> None:
    """``instructions``: as in a Dockerfile, of those that change no file."""
    container = docker(engine, "create", IMAGE, "true")
    docker(engine, "commit", *(f"--change={each}" for each in instructions), container, name)
    docker(engine, "rm", container)
