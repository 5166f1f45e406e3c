"""``tests/harness/forks.py`` for machines made of namespaces, where shells and supervisors start Synod.

On such a machine ``synod`` is ``fork_client.py``. It has ``fork_server.py`` fork the real process into the
machine's namespaces. Units of systemd, and commands given by their full path, start a new Python.
"""

import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from synod.cli.app import SECTIONS
from tests.harness.forks import IMPORTS
from tests.synod.machine.namespaces import ENVIRONMENT, FIRST_IN_PATH, PYTHON

HERE = Path(__file__).parent
CLIENT = f"{FIRST_IN_PATH}/synod"
COMMANDS = ("machine", "join", "status", "ps", "get", "apply", "ca", "instance")
MODULES = [
    *(
        f"synod.cli.{section[name][0]}"
        for section in SECTIONS.values()
        for name in COMMANDS
        if name in section
    ),
    *" ".join(["synod.cli.app", *IMPORTS.values()]).split(),
]


@contextmanager
def forked(hosts, python):
    """``python``: the command of the Python whose Synod the machines run."""
    with TemporaryDirectory() as folder:
        address = f"{folder}/socket"
        command = [*python, "-I", HERE / "fork_server.py", address, CLIENT, *MODULES]
        with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout.readline() == b"ready\n"
                script = f"#!{PYTHON} -IS\n{(HERE / 'fork_client.py').read_text()}\nmain({address!r})\n"
                for host in hosts:
                    host.ok(f"mkdir {FIRST_IN_PATH} && cat > {CLIENT} && chmod +x {CLIENT}", script)
                yield
            finally:
                server.kill()
