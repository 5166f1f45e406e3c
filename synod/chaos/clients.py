"""The client processes of a chaos run. Each runs ``synod.history.load`` and writes a history file."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path


class ClientFailed(Exception):
    """A client process exited unexpectedly, failed or did not stop, which points to a client library bug."""


class ClientProcess:
    """A load-generating process. It writes its history to ``FOLDER/NAME.jsonl``, its log to ``NAME.log``."""

    def __init__(
        self,
        folder: Path,
        name: str,
        kinds: Sequence[str],
        *,
        endpoints: Sequence[str],
        cluster: str,
        seed: int,
        pause_s: float = 0.04,
        after: int = 0,
        first_op: int = 0,
    ) -> None:
        self.name = name
        self.kinds = tuple(kinds)
        self.killed = False
        self.file = folder / f"{name}.jsonl"
        self.log = folder / f"{name}.log"
        self._counted = 0
        self._accepted = 0
        command = [sys.executable, "-P", "-m", "synod.history.load", "--endpoints", ",".join(endpoints)]
        command += ["--cluster", cluster, "--file", str(self.file), "--name", name]
        command += ["--kinds", ",".join(kinds), "--clients", str(len(kinds)), "--workers", "2"]
        command += ["--pause-s", str(pause_s), "--seed", str(seed), "--after", str(after)]
        command += ["--impatient", "0.2", "--first-op", str(first_op), "--leashed"]
        source = str(Path(__file__).resolve().parents[2])
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                command,
                env={**os.environ, "PYTHONPATH": source},
                stdin=subprocess.PIPE,  # closes when this process exits, even if it is killed
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def names(self) -> dict[str, str]:
        """Return the workload of each client in this process, by the client's name in the history."""
        return {f"{self.name}{number}": kind for number, kind in enumerate(self.kinds)}

    def accepted(self) -> int:
        """Return the number of this process's offers that have been acknowledged."""
        if self.file.exists():
            with self.file.open("rb") as file:
                file.seek(self._counted)
                new = file.read()
            complete_lines = new[: new.rfind(b"\n") + 1]
            self._counted += len(complete_lines)
            self._accepted += complete_lines.count(b'"accepted":')
        return self._accepted

    def require_alive(self) -> None:
        if not self.killed and self.process.poll() is not None:
            raise ClientFailed(self._explain("exited unexpectedly"))

    def stop(self, timeout_s: float) -> None:
        """Send SIGTERM and wait for operations in flight to finish. Raises ``ClientFailed``."""
        if self.killed:
            return
        self.process.terminate()
        try:
            self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise ClientFailed(self._explain(f"has not exited {timeout_s:g} s after SIGTERM")) from None
        self._close()
        if self.process.returncode:
            raise ClientFailed(self._explain("failed"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self._close()

    def _close(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.close()

    def _explain(self, what: str) -> str:
        output = self.log.read_text(errors="replace")[-1200:]
        return f"client process {self.name} {what} (code {self.process.returncode}):\n{output}"
