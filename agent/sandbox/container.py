"""The guard of a sandboxed Docker container: ``python -I -S container.py CONFIG``.

It attaches to the container before that is started, so it counts all output. It inherits a lock, which tells
agents that it lives, and closes its standard output once it is attached. It always leaves a verdict, so one
that is gone without a verdict was killed.
"""

import json
import os
import select
import socket
import sys
import time
lazy from typing import Any

if __name__ == "__main__":  # with -I -S, only the standard library is on the path
    sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))

from agent.sandbox.limits import KILLED, READ_BYTES, SCRATCH, TICK_S, Meter, write_verdict

CALL_S_MAX = 30.0
RETRY_S = 0.5
_HEADER_BYTES = 8
"""Before each piece of output. Its last four are the piece's length."""


class Guard:
    def __init__(self, config: dict[str, Any]) -> None:
        self._config = config
        self._meter = Meter(config, config["directories"])
        self._reason: str | None = None
        self._has_started = False
        self._killed_at = float("-inf")

    def run(self) -> None:
        """Watch until the container has ended. An engine that restarts is asked again."""
        while os.path.isdir(self._config["folder"]):
            try:
                if self._status() in ("created", "running", "paused"):
                    self._watch()
                    continue
            except OSError, ValueError:
                time.sleep(RETRY_S)
                continue
            reason = self._reason or self._meter.exceeded(is_running=False)
            write_verdict(self._config["folder"], {"exitCode": KILLED, "reason": reason} if reason else {})
            return

    def _watch(self) -> None:
        """Attach, and enforce the limits until the engine ends the stream."""
        status, stream = self._request("POST", "attach?stream=1&stdout=1&stderr=1")
        with stream:
            if status != 200:
                raise OSError(f"the engine answered {status}")
            os.dup2(2, 1)
            unread, looked_at = b"", 0.0
            while True:
                if select.select([stream], [], [], TICK_S)[0]:
                    if not (data := stream.recv(READ_BYTES)):
                        return
                    unread = self._count(unread + data)
                if time.monotonic() - looked_at >= TICK_S:
                    looked_at = time.monotonic()
                    if not self._enforce():
                        return

    def _enforce(self) -> bool:
        """Kill the container if it is past a limit. False: it was removed, or failed to start."""
        if not self._has_started:
            return self._status() in ("created", "running", "exited")
        self._reason = self._reason or self._meter.exceeded(is_running=True)
        if self._reason and time.monotonic() - self._killed_at >= RETRY_S:
            # The engine may answer only when all output is read, so the answer is not waited for.
            self._killed_at = time.monotonic()
            self._send("POST", "kill").close()
        return True

    def _count(self, data: bytes) -> bytes:
        """Count the whole pieces of output; return the rest."""
        at = 0
        while len(data) - at >= _HEADER_BYTES:
            size = int.from_bytes(data[at + 4 : at + _HEADER_BYTES], "big")
            if len(data) - at - _HEADER_BYTES < size:
                break
            self._meter.admit(size)
            at += _HEADER_BYTES + size
        return data[at:]

    def _status(self) -> str:
        """Return the container's status. Its time begins when it is first seen to run."""
        status, stream = self._request("GET", "json")
        with stream, stream.makefile("rb") as body:
            if status == 404:
                return "removed"
            if status != 200:
                raise OSError(f"the engine answered {status}")
            state = json.load(body)["State"]
        if state["Running"] and not self._has_started:
            self._has_started = True
            self._meter.begin(self._open_scratch(state["Pid"]))
        return "failed" if state.get("Error") else str(state["Status"])

    def _open_scratch(self, pid: int) -> int | None:
        """Return the container's ``/tmp``; None where this process cannot see it, as under gVisor."""
        try:
            scratch = os.open(f"/proc/{pid}/root{SCRATCH}", os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        except OSError:
            return None
        facts = os.fstatvfs(scratch)
        if facts.f_blocks * facts.f_frsize == self._config["limits"]["scratch"] << 20:
            return scratch
        os.close(scratch)
        return None

    def _send(self, method: str, path: str) -> socket.socket:
        stream = socket.socket(socket.AF_UNIX)
        try:
            stream.settimeout(CALL_S_MAX)
            stream.connect(self._config["socket"])
            stream.sendall(f"{method} {self._config['container']}/{path} HTTP/1.0\r\n\r\n".encode())
        except OSError:
            stream.close()
            raise
        return stream

    def _request(self, method: str, path: str) -> tuple[int, socket.socket]:
        """Return the status of the engine's response, and the connection, which has the body."""
        stream, head = self._send(method, path), b""
        while not head.endswith(b"\r\n\r\n"):
            if not (byte := stream.recv(1)):
                stream.close()
                raise OSError("the engine hung up")
            head += byte
        return int(head.split()[1]), stream


if __name__ == "__main__":
    if os.fork() == 0:  # nobody has to wait for it
        Guard(json.loads(sys.argv[1])).run()
