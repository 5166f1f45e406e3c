"""Writes a container's output, and when it came, to files of bounded size."""

import os
import time

TIMES = ".times"
SPOOL = "spool"
MARK_BYTES = 16
MARK_MS = 10
"""So often at most is written down when output came."""
MARKS_BYTES_MIN = 65536
"""So much may be written down of any log, however small it is to be."""


def complain(folder: str, text: str) -> None:
    """Note a problem of one container in its directory."""
    try:
        with open(f"{folder}/supervisor.log", "a", encoding="utf-8", errors="replace") as file:
            print(text, file=file)
    except OSError:
        pass  # that file is on the same disk


class Log:
    """The newest output in files of ``bytes_max`` each, ``files_max`` of them.

    A full disk, or whatever else the file system does, loses output and never the task.
    """

    def __init__(self, path: str, bytes_max: int, files_max: int) -> None:
        self.path = path
        self.bytes_max = max(bytes_max, 1)
        self.files_max = max(files_max, 1)
        self.lost = 0  # bytes that could not be written, and that no notice tells of yet
        self.why = ""
        self.fd = self.times = -1
        self.size = self.marks = self.marked_at = 0
        self.before = 0  # bytes that were written before this file began

    def write(self, data: bytes) -> None:
        """Write output, after a notice of what was lost before it."""
        if self.lost and not self.put(
            f"\n[synod] {self.lost} bytes were dropped here: {self.why}\n".encode()
        ):
            self.lost = 0
        was_losing = self.lost > 0
        self.lost += len(data) if was_losing else self.put(data)
        if self.lost and not was_losing:
            complain(os.path.dirname(self.path), f"output is lost: {self.why}")

    def put(self, data: bytes) -> int:
        """Return how many bytes could not be written."""
        view = memoryview(data)
        try:
            while view:
                if self.fd < 0:
                    self.open()
                marks_max = max(self.bytes_max, MARKS_BYTES_MIN) // MARK_BYTES
                if self.size >= self.bytes_max or self.marks >= marks_max:
                    self.close()
                    self.rotate()
                    continue
                self.mark(round(time.time() * 1000))
                written = os.write(self.fd, view[: self.bytes_max - self.size])
                self.size += written
                view = view[written:]
        except OSError as error:
            self.why = error.strerror or str(error)
        return len(view)

    def open(self) -> None:
        """Go on with the file that is there, or begin one."""
        if self.times >= 0:  # the last attempt got no further
            os.close(self.times)
            self.times = -1
        self.times = os.open(self.path + TIMES, os.O_RDWR | os.O_CREAT, 0o644)
        self.marks, self.marked_at = os.fstat(self.times).st_size // MARK_BYTES, 0
        if self.marks:
            self.before = int.from_bytes(os.pread(self.times, 8, 0), "little")
        self.fd = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        facts = os.fstat(self.fd)
        if facts.st_size and not self.marks:  # its times are lost
            self.mark(round(facts.st_mtime * 1000))
        self.size = facts.st_size

    def close(self) -> None:
        for file in (self.fd, self.times):
            if file >= 0:
                os.close(file)
        self.fd = self.times = -1

    def mark(self, now: int) -> None:
        """Write down when what follows came, in milliseconds, unless that is as good as known.

        A mark is two numbers of 8 bytes, little-endian: how many bytes the container had written by then,
        in all its files, and the time. The first one of a file is where that begins.
        """
        if 0 <= now - self.marked_at < MARK_MS:
            return
        mark = (self.before + self.size).to_bytes(8, "little") + now.to_bytes(8, "little")
        os.pwrite(self.times, mark, self.marks * MARK_BYTES)  # over one that a full disk cut short
        self.marks += 1
        self.marked_at = now

    def rotate(self) -> None:
        """Put the file aside, and its times, and drop the oldest."""
        self.before += self.size
        for end in ("", TIMES):
            if self.files_max == 1:
                os.truncate(self.path + end, 0)
            for number in range(self.files_max - 1, 0, -1):
                older = self.path if number == 1 else f"{self.path}.{number - 1}"
                try:
                    os.replace(older + end, f"{self.path}.{number}{end}")
                except FileNotFoundError:
                    pass  # there are not so many yet


class Spool(Log):
    """Output on its way to the agent's store, in files that are named by the place where each begins.

    They are never renamed, so the agent can delete those that it has collected while more are written.
    """

    def __init__(self, path: str, bytes_max: int, files_max: int) -> None:
        super().__init__(path, bytes_max, files_max)
        self.stem = path
        self.before = max(self.starts(), default=0)
        self.path = f"{path}.{self.before}"

    def starts(self) -> list[int]:
        names = (name.partition(".") for name in os.listdir(os.path.dirname(self.stem)))
        return sorted(int(end) for stem, _, end in names if stem == SPOOL and end.isdecimal())

    def rotate(self) -> None:
        self.before += self.size
        self.size = 0
        self.path = f"{self.stem}.{self.before}"
        for start in self.starts()[: 1 - self.files_max]:
            for end in ("", TIMES):
                try:
                    os.unlink(f"{self.stem}.{start}{end}")
                except FileNotFoundError:
                    pass  # the agent was faster


class Copy:
    """One stream of a container, in a file that it can read: ``stdout`` or ``stderr`` of a Mesos sandbox.

    The file is emptied when it is full. What cannot be written is lost here, and still in the log.
    """

    def __init__(self, path: str, bytes_max: int) -> None:
        self.path = path
        self.bytes_max = bytes_max

    def write(self, data: bytes) -> None:
        try:
            with open(self.path, "ab") as file:
                if file.tell() + len(data) > self.bytes_max:
                    file.truncate(0)
                    file.write(b"[synod] the file was full: earlier output was dropped\n")
                file.write(data)
        except OSError:
            pass
