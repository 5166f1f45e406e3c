"""A cluster of ``synod up``, and the programs of one environment that find it as AWS's clients do."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

from tests.conformance.clients import program

ENDPOINT = "127.0.0.1:8400"


class Shell:
    def __init__(self, directory, environment, endpoint=ENDPOINT, **variables):
        self.directory = directory
        self.variables = {
            "PATH": f"{program('python', environment).parent}:{os.environ['PATH']}",
            "HOME": str(directory),
            "SYNOD_DIR": str(directory / "cluster"),
            "AWS_ENDPOINT_URL": f"http://{endpoint}",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "any",
            "AWS_SECRET_ACCESS_KEY": "any",
            "AWS_EC2_METADATA_DISABLED": "true",
            **variables,
        }

    def run(self, *command):
        done = subprocess.run(
            command,
            env=self.variables,
            cwd=self.directory,
            capture_output=True,
            text=True,
            check=False,
            timeout=300,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def synod(self, *arguments):
        return self.run(sys.executable, "-m", "synod", *arguments)

    @contextmanager
    def running(self, *command):
        with subprocess.Popen(
            command, env=self.variables, cwd=self.directory, start_new_session=True
        ) as process:
            try:
                yield
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    @contextmanager
    def cluster(self, *options):
        self.synod("up", "--nodes", "1", "--detach", *options)
        try:
            yield
        finally:
            self.synod("down")
