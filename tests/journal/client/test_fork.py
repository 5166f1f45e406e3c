"""Clients in forked processes: inherited from the parent, opened in the child, or closed before the fork."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from journal.util.transports import TRANSPORT_VARIABLE, TRANSPORTS
from synod.local import LocalCluster


def run_forking_program(cluster: LocalCluster, transport: str) -> None:
    # Use a host name: resolving it needs a trio worker thread, which a child does not inherit.
    endpoints = ",".join(cluster.endpoints).replace("127.0.0.1", "localhost")
    command = [sys.executable, "-P", Path(__file__).with_name("forking.py"), endpoints, f"fork/{transport}/"]
    with cluster.as_operator():
        environment = {**os.environ, TRANSPORT_VARIABLE: transport}
        done = subprocess.run(command, capture_output=True, text=True, timeout=200, env=environment)
    assert (done.returncode, done.stdout, done.stderr) == (0, "ok\n", "")


@pytest.mark.long
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_plaintext_clients_work_in_parent_and_child_after_a_fork(
    processes: LocalCluster, transport: str
) -> None:
    run_forking_program(processes, transport)


@pytest.mark.slow
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_tls_clients_work_in_parent_and_child_after_a_fork(tmp_path: Path, transport: str) -> None:
    cluster = LocalCluster.create(tmp_path, nodes=1, tls="require")
    cluster.start()
    try:
        cluster.wait_ready(60.0)
        run_forking_program(cluster, transport)
    finally:
        cluster.stop()
