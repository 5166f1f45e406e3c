"""A real etcd of one member, on loopback."""

import subprocess
from contextlib import contextmanager

from journal.security.credentials import OWN, TRUSTED
from synod.local.state import free_ports
from tests.support.waiting import until


@contextmanager
def running_etcd(folder, identity=None):
    """Yield its address once it serves. With the directory of an ``identity``, it uses TLS."""
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    url = f"{'https' if identity else 'http'}://{client}"
    command = ["etcd", f"--data-dir={folder / 'etcd'}", f"--initial-cluster=default=http://{peer}"]
    command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    command += [f"--listen-peer-urls=http://{peer}", f"--initial-advertise-peer-urls=http://{peer}"]
    command += ["--heartbeat-interval=20", "--election-timeout=100"]
    if identity:
        command += [f"--cert-file={identity / OWN}", f"--key-file={identity / OWN}"]
        command += [f"--trusted-ca-file={identity / TRUSTED}", "--client-cert-auth"]
    log_file = folder / "etcd.log"
    with log_file.open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            until(lambda: "ready to serve client requests" in log_file.read_text())
            yield client
        finally:
            process.kill()
