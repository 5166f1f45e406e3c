"""The README's commands and its client work as they stand, with the tests' own engine, image and ports."""

from __future__ import annotations

import shlex
import sys

from tests.support.readme import follow


def forked(command: str) -> list[str]:
    """The harness forks ``python -m synod`` from a server that has done its imports."""
    program, *arguments = shlex.split(command)
    return [sys.executable, "-m", "synod", *arguments] if program.endswith("synod") else ["sh", "-c", command]


def test_the_readme(docker, tmp_path):
    follow(docker, tmp_path, sys.prefix, forked)
