"""Reads the job file of a command."""

from __future__ import annotations

import getpass
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from journal.text import printable
from synod.cli.client import Json
from synod.cli.common import read_input
from synod.cli.failures import validating
from synod.cli.output import warn

if TYPE_CHECKING:
    from cluster.batch.submission import Submission


def load_job(file: str, **given: Any) -> Submission:
    """Return the job in a file ("-": standard input), or raise a usage error with its line."""
    from api.files.read import FILE_BYTES_MAX
    from synod.jobs.file import Given, read_job

    data, source = read_input(file, FILE_BYTES_MAX + 1)
    path = Path("job" if file == "-" or file.startswith("/dev/") else file)
    with validating():
        return read_job(
            data,
            source,
            str(path.parent.resolve() / path.name),
            Given(**given),
            lambda note: warn(f"warning: {printable(note)}"),
        )


def submission_params(file: str, given: Mapping[str, Any] | None = None, **changes: Any) -> Json:
    """Return the parameters by which an operation gets a file's job. Changes that are None do not count.

    ``given``: the fields of ``synod.jobs.file.Given``.
    """
    submission = replace(
        load_job(file, **given or {}), **{key: it for key, it in changes.items() if it is not None}
    )
    return {"submission": submission.to_params(), "owner": user_name()}


def user_name() -> str:
    with suppress(KeyError, OSError):
        return getpass.getuser()
    return ""
