"""``--env`` and ``--env-file``, which mean what they mean to ``docker run``."""

import os
from collections.abc import Sequence

import click

from synod.cli.common import read_input
from synod.cli.options import Decorator, option, options, parse_pairs
lazy from synod.compose.load.variables import Interpolation
lazy from synod.files.json_text import InputInvalid
lazy from synod.files.read import FILE_BYTES_MAX, text_of
lazy from synod.files.shape import Unfit

_FILES = "synod.env_files"


def environment_options(*more_names: str) -> Decorator:
    """Return both options. The command gets one dict, ``environment``, in which --env wins."""
    return options(
        option(
            *("--env", "-e", *more_names, "environment"),
            multiple=True,
            callback=_merged,
            metavar="NAME=VALUE",
            help="Environment variable; NAME alone passes on this shell's. Repeatable.",
        ),
        option(
            "--env-file",
            multiple=True,
            is_eager=True,
            expose_value=False,
            callback=lambda context, _option, files: context.meta.update({_FILES: files}),
            metavar="FILE",
            help="File with lines NAME=VALUE; quotes and $ are part of a value. Repeatable.",
        ),
    )


def _merged(context: click.Context, _option: click.Parameter, given: Sequence[str]) -> dict[str, str]:
    variables: dict[str, str] = {}
    for file in () if context.resilient_parsing else context.meta[_FILES]:
        _read(file, variables)
    return variables | parse_pairs(f"{it}={os.environ[it]}" if it in os.environ else it for it in given)


def _read(file: str, into: dict[str, str]) -> None:
    data, source = read_input(file, FILE_BYTES_MAX + 1)
    try:
        Interpolation().read_env_file(text_of(data, source), source, os.environ, into, raw=True)
    except (InputInvalid, Unfit) as error:
        raise click.BadParameter(str(error), param_hint="'--env-file'") from None
