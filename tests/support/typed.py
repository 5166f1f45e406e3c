"""Runs the lines of a page of the manual."""

import re
import shlex
import subprocess

from tests.synod.cli.conftest import Done, Synod


def typed(synod: Synod, line: str) -> Done:
    """Run a lone ``synod`` command in this process, where its programs are forked; all else in a shell."""
    unquoted = re.sub(r"'[^']*'| #.*", "", line)
    if re.fullmatch(r"synod [\w .,:=/-]*", unquoted):
        return synod(*shlex.split(line, comments=True)[1:])
    done = subprocess.run(["/bin/sh", "-ec", line], input="", capture_output=True, text=True)
    return Done(done.returncode, done.stdout, done.stderr)
