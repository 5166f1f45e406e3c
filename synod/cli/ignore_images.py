"""The option ``--ignore-images``, which ``synod agent`` and ``synod up`` share."""

from synod.cli.options import Decorator, option


def ignore_images_option(more_help: str = "") -> Decorator:
    return option(
        "--ignore-images/--no-ignore-images",
        default=None,
        envvar="SYNOD_IGNORE_IMAGES",
        help="Run the command of a task that names an image on the machine itself, as a process, unless"
        f" Docker comes first in --runtime (env SYNOD_IGNORE_IMAGES).{more_help}  [default: off]",
    )
