"""Reads the job file of a command."""

import getpass
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from journal.util.files import is_file
from journal.util.text import printable
from synod.cli.client import AnyTarget, Json
from synod.cli.common import read_input
from synod.cli.failures import validating
from synod.cli.output import warn
lazy from cluster.batch.submission import Submission
lazy from journal.model.heartbeats import LATEST_LEVEL, LEVEL_OF_1_0
lazy from synod.cli.job_files import Keep, NotSent, with_files
lazy from synod.files.read import FILE_BYTES_MAX
lazy from synod.jobs.file import Given, read_job

CODE_BYTES_MAX = 1 << 20


def load_job(file: str, *, is_quiet: bool = False, **given: Any) -> Submission:
    """Return the job in a file ("-": standard input), or raise a usage error with its line."""
    data, source = read_input(file, FILE_BYTES_MAX + 1)
    with validating():
        return read_job(
            data,
            source,
            _path_of(file) or str(Path.cwd() / "job"),
            Given(**given, directory=_working_directory(), variables=os.environ, read=_code_in),
            lambda note: None if is_quiet else warn(f"warning: {printable(note)}"),
        )


def submission_params(
    target: AnyTarget,
    cluster: str,
    file: str,
    given: Mapping[str, Any] | None = None,
    send: Keep | None = None,
    **changes: Any,
) -> Json:
    """Send the files beside a job's file; return the parameters by which an operation gets the job.

    ``given``: the fields of ``synod.jobs.file.Given``. Changes that are None do not count.
    """
    load, changes = (
        partial(load_job, file, **given or {}),
        {key: it for key, it in changes.items() if it is not None},
    )
    try:
        submission = with_files(target, cluster, replace(load(), **changes), _path_of(file), send)
    except NotSent:
        submission = replace(load(is_quiet=True, needs_directory=True), **changes)
    # Upgrade from 1.1.0: its API refuses any level above that of 1.0.0.
    level = LATEST_LEVEL if submission.after_jobs or submission.singleton else LEVEL_OF_1_0
    return {"submission": submission.to_params(), "owner": user_name(), "level": level}


def _path_of(file: str) -> str | None:
    """None: it is a stream."""
    return (
        None
        if file == "-" or file.startswith("/dev/")
        else str(Path(file).parent.resolve() / Path(file).name)
    )


def _code_in(path: str) -> str:
    with suppress(OSError):
        if is_file(file := Path(path)) and file.stat().st_size <= CODE_BYTES_MAX:
            return "" if b"\0" in (data := file.read_bytes()) else data.decode(errors="replace")
    return ""


def _working_directory() -> str:
    with suppress(OSError):  # it was deleted
        return str(Path.cwd())
    return ""


def user_name() -> str:
    with suppress(KeyError, OSError):
        return getpass.getuser()
    return ""
