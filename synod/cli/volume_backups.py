"""The commands of ``synod volume`` that back up and restore. They also work with an access key."""

from typing import Any

import click

from cluster.records.backups import KEEP_MAX, TIME_LIMIT_S_MAX
from cluster.storage.volumes import SHOWN
from cluster.syntax.commands import words_without_shell
from cluster.syntax.sizes import size
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import misuse
from synod.cli.options import WholeDuration, examples, option
from synod.cli.output import clock, emit, emit_table, shortened, warn

COUNT = click.IntRange(0, KEEP_MAX)
WITH_YEAR = "%Y-%m-%d %H:%M:%S"
repository_option = option("--repository", metavar="URL", help="Repository to read, as in a new cluster.")
secret_option = option("--secret", metavar="NAME", help="Secret with the password of --repository.")


@click.command(
    epilog=examples(
        "synod volume backup shop_uploads --repository s3:s3.amazonaws.com/shop --secret restic",
        "synod volume backup shop_data --repository sftp:nas:/shop --secret restic \\",
        "    --schedule @hourly --dump 'pg_basebackup -U postgres -Ft -X fetch -c fast -D -'",
        "synod volume backup shop_data         now, with the same settings",
    )
)
@workload_options
@click.argument("name", metavar="VOLUME")
@option("--repository", metavar="URL", help="A restic repository. It is created if it does not exist.")
@option("--secret", metavar="NAME", help="Secret with its password, or with a JSON object of variables.")
@option("--schedule", metavar="EXPRESSION", help="When, as for `synod cron add`.  [default: @daily]")
@option("--timezone", metavar="ZONE", help="Time zone of the schedule.  [default: UTC]")
@option("--keep", type=COUNT, help="Snapshots to keep; 0 keeps all.  [default: 14]")
@option("--keep-daily", type=COUNT, help="Also keep one snapshot a day, for this many days.")
@option("--keep-weekly", type=COUNT, help="Also keep one a week.")
@option("--keep-monthly", type=COUNT, help="Also keep one a month.")
@option(
    "--time-limit",
    "time_limit_s",
    type=WholeDuration(1, TIME_LIMIT_S_MAX),
    help="A backup that takes longer fails.  [default: 1h]",
)
@option("--dump", metavar="COMMAND", help="Save this command's output instead of stopping the writer.")
@option("--load", metavar="COMMAND", help="Command that reads the dump, unless it is a tar of the volume.")
@option("--container", metavar="NAME", help="Where these run.  [default: the one that writes to the volume]")
@option("--accept", is_flag=True, help="Accept this backup's size, even if it has shrunk sharply.")
@option("--off", is_flag=True, help="Make no more backups. The snapshots stay.")
def backup(target: AnyTarget, name: str, off: bool, accept: bool, cluster_name: str, **settings: Any) -> None:
    """Back a volume up, now and on a schedule.

    Without --dump, the tasks that write to it are stopped while it is saved. Settings that are not given
    stay as they are. If the command is interrupted, the backup goes on.

    A backup of less than half the size of the largest since --accept raises the alarm, and removes no
    snapshot. The exit code is then 1, unless --dump has just changed.
    """
    given = {key: value for key, value in settings.items() if value is not None}
    given |= {key: _words(key, given[key]) for key in ("dump", "load") if key in given}
    params = {"cluster": cluster_name, "name": name, **given, **_given(accept=accept)}
    if off and (given or accept):
        raise misuse("--off cannot be combined with settings")
    if off:
        emit(
            target.as_json,
            call(target, "synod", "StopBackups", params),
            f"volume {name} is no longer backed up",
        )
        return
    result = call(target, "synod", "BackUpVolume", params, waits=True)
    emit(target.as_json, result, f"volume {name} is backed up{''.join(map(_named, result['snapshots']))}")
    if given.get("repository", "").startswith(("/", "local:")):
        warn("the repository is a path: unless every machine mounts it, it is lost with this one")


def _given(**options: object) -> Json:
    """Return the options that were given. The others get the operation's defaults."""
    return {name: value for name, value in options.items() if value}


def _size(row: Json) -> str:
    return "-" if row.get("size") is None else size(row["size"])


def _words(key: str, command: str) -> list[str]:
    try:
        return words_without_shell(command)
    except ValueError as error:
        raise misuse(f"--{key}: {error}") from None


@click.command(epilog=examples("synod volume backups"))
@workload_options
def backups(target: AnyTarget, cluster_name: str) -> None:
    """List the state of each pinned volume's backups."""
    result = call(target, "synod", "ListBackups", {"cluster": cluster_name})
    cells = [
        (
            row["volume"],
            row["state"],
            *(clock(row[key]) if row[key] else "-" for key in ("last_backup_at", "due_at")),
            "dump" if row["dump"] else "stop",
            shortened(row["repository"]),
            _size(row),
        )
        for row in result["backups"]
    ]
    cells += [(name, "not backed up", *"-----") for name in result["not_backed_up"]]
    headings = "volume", "state", "last backup", "due", "mode", "repository", "size"
    emit_table(target.as_json, result, headings, cells)
    for row in result["backups"]:
        if row["reason"] and not target.as_json:
            warn(row["reason"])


@click.command(epilog=examples("synod volume snapshots shop_data"))
@workload_options
@click.argument("name", metavar="VOLUME")
@option("--on", default="", metavar="INSTANCE", help="Instance that reads the repository.")
@repository_option
@secret_option
def snapshots(target: AnyTarget, name: str, on: str, cluster_name: str, **source: str | None) -> None:
    """List a volume's snapshots in its repository.

    COPY changes when the volume is moved, restored or started empty.
    """
    params = {"cluster": cluster_name, "name": name, "instance": on, **_given(**source)}
    result = call(target, "synod", "FindSnapshots", params, waits=True)
    cells = [
        (
            row["id"][:SHOWN],
            clock(row["created_at"], WITH_YEAR),
            "dump" if row["is_dump"] else "files",
            row["copy"][:SHOWN] or "-",
            "these settings" if row["is_own"] else "others",
            _size(row) + (" (shrunk)" if row.get("has_shrunk") else ""),
        )
        for row in result["snapshots"]
    ]
    emit_table(target.as_json, result, ("snapshot", "time", "content", "copy", "made by", "size"), cells)


@click.command(
    epilog=examples(
        "synod volume restore shop_data --to 77b0        its machine is gone",
        "synod volume restore shop_data --snapshot 4f1c09aa --overwrite",
        "synod volume restore shop_data --into trial     to test the backup",
    )
)
@workload_options
@click.argument("name", metavar="VOLUME")
@option("--to", default="", metavar="INSTANCE", help="Its new instance, if its own is gone or has lost it.")
@option("--snapshot", default="", metavar="ID", help="Snapshot to restore.  [default: the latest]")
@option("--overwrite", is_flag=True, help="Replace the data that the instance has.")
@option("--into", metavar="VOLUME", help="Restore into this other volume, which may be new.")
@repository_option
@secret_option
@option("--load", metavar="COMMAND", help="Command that reads a dump. Required for a dump with --into.")
@option("--container", metavar="NAME", help="Where it runs.  [default: the one that writes to the volume]")
def restore(target: AnyTarget, name: str, cluster_name: str, **how: Any) -> None:
    """Restore a volume from a backup.

    Its services start on it when it is complete. If the command is interrupted, the restore goes on.
    """
    if "" in (how["into"], how["repository"]):  # an unset variable must not redirect a restore
        raise misuse("--into and --repository cannot be empty")
    how["load"] = _words("load", how["load"] or "")
    params = {"cluster": cluster_name, "name": name, **_given(**how)}
    result = call(target, "synod", "RestoreVolume", params, waits=True)
    where = f"on instance {result['instance'][:SHOWN]}{''.join(map(_named, result['snapshots']))}"
    emit(target.as_json, result, f"volume {result['volume']} is restored {where}")


def _named(snapshot: Json) -> str:
    sized = f", {_size(snapshot)}" if snapshot.get("size") else ""
    return f": snapshot {snapshot['id'][:SHOWN]} of {clock(snapshot['created_at'], WITH_YEAR)}{sized}"


COMMANDS = (backup, backups, snapshots, restore)
