"""Stands in for a forked process: passes on SIGTERM and SIGINT, and ends with its exit code."""

import marshal
import os
import signal
import socket
import sys

SIGNALS = signal.SIGTERM, signal.SIGINT


def main(address):
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    spaces = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY) for kind in ("net", "uts", "pid", "mnt")]
    request = {"arguments": sys.argv[1:], "directory": os.path.realpath("."), "environment": dict(os.environ)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.connect(address)
        socket.send_fds(server, [marshal.dumps(request)], [0, 1, 2, *spaces])
        pid = int(server.recv(32))
        for each in SIGNALS:
            signal.signal(each, lambda number, _frame: os.kill(pid, number))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        sys.exit(int(server.recv(32)))
