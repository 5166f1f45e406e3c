"""``synod recovery-key``, and the option ``--recovery-key`` of the commands that restore."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import click

from journal.security.recovery import PREFIX, Envelope, RecoveryKey, RecoveryKeyInvalid
from journal.util.files import is_file
from synod.admin.backup_keys import recovered
from synod.admin.recovery import notice, set_key
from synod.cli.common import Target, read_text, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse
from synod.cli.options import examples, option
from synod.cli.output import emit
from synod.cli.reader import require_reader

KEY_FILE_BYTES_MAX = 65_536

recovery_key_option = option(
    "--recovery-key",
    "key_file",
    default="",
    metavar="FILE",
    help="File with the cluster's recovery key, which decrypts the keys in the backup; - to type or pipe it.",
)


@click.command(
    "recovery-key",
    epilog=examples(
        "synod recovery-key                for a cluster that has none",
        "synod recovery-key --replace      if it is lost or stolen",
    ),
)
@target_options
@option("--replace", is_flag=True, help="Replace the present key. Older backups still need that one.")
def recovery_key(target: Target, replace: bool) -> None:
    """Create the key with which a backup restores everything.

    From then on each backup carries the CA's key and the key of the secrets, encrypted to it. It is shown
    once, and the cluster keeps only its public half. `synod machine create` and `synod init` create one too.
    """
    require_reader()
    key = RecoveryKey()
    with_journal(target, partial(set_key, key=key, replace=replace), forever=True)
    emit(
        target.as_json,
        {"recovery_key": key.reveal()},
        notice(key),
        "Servers of `synod machine` take a backup within a minute. Otherwise, run `synod snapshot save` now.",
    )


@contextmanager
def recovered_keys(key_file: str, envelopes: list[Envelope]) -> Iterator[Path]:
    """Yield a temporary directory with a backup's keys, decrypted by the value of ``--recovery-key``."""
    with ExitStack() as stack:
        try:
            folder = stack.enter_context(recovered(envelopes, RecoveryKey.parse(_read(key_file))))
        except RecoveryKeyInvalid as error:
            raise CommandFailed(f"--recovery-key: {error}", hint="Nothing was restored.") from None
        yield folder


def _read(key_file: str) -> str:
    if key_file.startswith(PREFIX) and not is_file(Path(key_file)):
        raise misuse("--recovery-key takes a file or -, because other users can read a command line")
    if key_file == "-" and sys.stdin.isatty():
        return str(click.prompt("Recovery key", hide_input=True, err=True))
    return read_text(key_file, KEY_FILE_BYTES_MAX)
