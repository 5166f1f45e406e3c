"""Three nodes, and the means to run programs that were written for etcd against them."""

import os
import subprocess
from contextlib import contextmanager, suppress

import psutil

from journal import sync
from tests.support.waiting import DEADLINE_S, until

FAILED = (subprocess.CalledProcessError,)


class Stage:
    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        self.urls = [f"http://{endpoint}" for endpoint in cluster.endpoints]
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8"}
        self.etcdctl = ("etcdctl", f"--endpoints={','.join(cluster.endpoints)}")

    def run(self, *command, **options):
        options = {"env": self.variables, "cwd": self.folder, "timeout": DEADLINE_S, **options}
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout

    @contextmanager
    def running(self, *command, **options):
        options = {"env": self.variables, "cwd": self.folder, **options}
        with subprocess.Popen(command, text=True, **options) as process:
            try:
                yield process
            finally:
                kill_tree(process)

    def kill_leader(self):
        """Return its number, once another node leads."""
        leader = until(self.cluster.leader)
        self.cluster.kill_node(leader)
        until(lambda: self.cluster.leader() not in (None, leader))
        return leader

    def revision(self):
        with sync.connect(self.cluster.endpoints) as journal:
            return journal.revision()


def kill_tree(process):
    if process.poll() is None:
        for each in [parent := psutil.Process(process.pid), *parent.children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                each.kill()
