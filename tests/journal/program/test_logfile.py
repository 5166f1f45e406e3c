"""A process's log file is bounded, and never stops the process."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from journal.program.logfile import PATH_VARIABLE, SIZE_VARIABLE, LogFile

PROGRAM = """
from journal.program.logs import configure, get_logger
configure()
for number in range(100):
    get_logger().info("counted", number=number)
raise RuntimeError("the end")
"""


def run(**environment):
    command = [sys.executable, "-c", PROGRAM]
    return subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, check=False)


def test_rotation_keeps_the_newest_lines_whole_and_in_order(tmp_path):
    path = tmp_path / "a.log"
    path.write_text("from before a restart\n" * 4)
    with closing(LogFile(path, 100)) as log:
        for number in range(1000):
            log.info(f"line {number:04}")
            assert path.stat().st_size <= 100
    assert sorted(file.name for file in tmp_path.iterdir()) == ["a.log", "a.log.1"]
    lines = ((tmp_path / "a.log.1").read_text() + path.read_text()).splitlines()
    assert len(lines) > 10
    assert lines == [f"line {number:04}" for number in range(1000 - len(lines), 1000)]


def test_deleted_file_is_recreated_and_a_full_disk_drops_lines(tmp_path):
    with closing(LogFile(tmp_path / "a.log", 10)) as log:
        log.info("12345678")
        (tmp_path / "a.log").unlink()
        log.info("again")
    assert (tmp_path / "a.log").read_text() == "again\n"
    with closing(LogFile(Path("/dev/full"), 1000)) as log:
        log.info("does not raise")


def test_traceback_goes_to_the_current_log_file_after_a_rotation(tmp_path):
    done = run(**{PATH_VARIABLE: str(tmp_path / "a.log"), SIZE_VARIABLE: "1"})
    assert done.stderr == ""
    assert "number=99" in (tmp_path / "a.log").read_text()
    assert (tmp_path / "a.log").read_text().endswith("RuntimeError: the end\n")
    assert "number=0\n" not in (tmp_path / "a.log.1").read_text()


@pytest.mark.parametrize(
    ("name", "size", "reason"),
    [
        ("a.log", "8M", "expected a number"),
        ("a.log", "0", "expected a number"),
        ("no/a.log", "", "cannot open"),
    ],
)
def test_invalid_setting_is_logged_and_the_process_continues(tmp_path, name, size, reason):
    done = run(**{PATH_VARIABLE: str(tmp_path / name), SIZE_VARIABLE: size})
    assert reason in done.stderr.splitlines()[0]
    assert "number=99" in done.stderr
