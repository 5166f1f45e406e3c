"""The README's commands and its client work as they stand, with the tests' own engine, image and ports."""

import sys

from tests.support.readme import check_steps, furnish
from tests.support.typed import typed
from tests.synod.cli.conftest import synod as synod


def test_the_readme(docker, synod, tmp_path, monkeypatch):
    for name, value in furnish(docker, tmp_path, sys.prefix).items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    check_steps(docker, lambda command: typed(synod, command.removeprefix(".venv/bin/")))
