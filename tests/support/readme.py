"""The README's commands and files, for the tests that run them."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
STEPS: list[tuple[str, str]] = re.findall(r"^\$ (.*?)(?: +# .*)?\n((?:[^$`].*\n)*)", README, re.MULTILINE)
"""Each command, with the output that is shown for it."""


def block(language: str) -> str:
    [text] = re.findall(rf"^```{language}\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
    return text


def recipe(target: str) -> list[str]:
    """Return the command that the README's ``make TARGET`` runs, in the tests' own virtual environment."""
    [words] = [command.split() for command, _ in STEPS if command.split()[:2] == ["make", target]]
    options = ["--dry-run", f"VENV={sys.prefix}", "STAMP="]
    # The variables of a make that runs these tests, such as ARGS, must not reach this one.
    environment = {"PATH": os.environ["PATH"]}
    return shlex.split(subprocess.check_output([*words, *options], cwd=ROOT, env=environment, text=True))
