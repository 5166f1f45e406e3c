"""``synod volume``: data that stays on one machine, and the tasks that stay with it."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any

import click

from agent.client.reach import AgentAway
from agent.client.volumes import VolumeClient
from cluster.ops import find_cluster, find_instance
from cluster.state import InstanceView
from cluster.status.volume_rows import VolumeRow
from journal.client import Journal
from synod.admin.volumes import VolumeRefused, Volumes
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, call
from synod.cli.common import Target, cluster_options, open_feed, with_journal
from synod.cli.failures import REJECTED, UNAVAILABLE, CommandFailed, misuse
from synod.cli.options import examples, option
from synod.cli.output import emit, emit_table, warn
from synod.cli.tasks import SHOWN_INSTANCE
from synod.cli.volume_backups import COMMANDS

Find = Callable[[str], InstanceView]
Act = Callable[[Volumes, Find], Awaitable[tuple[dict[str, Any], list[str]]]]
"""Changes volumes; returns the result as JSON and as lines."""


@click.group(
    epilog=examples(
        "synod volume list",
        "synod volume move shop_data --to 77b0",
        "synod volume pin shop_data 3f2a       of two copies, use this one",
        "synod volume backup shop_data --repository sftp:nas:/shop --secret restic",
        "synod volume rm shop_data",
        "",
        "Name an instance by its id, a prefix of its id, or its host name.",
    )
)
def volume() -> None:
    """List, move, back up and remove pinned volumes."""


for _command in COMMANDS:
    volume.add_command(_command)


@volume.command(
    "list", epilog=examples("synod volume list --json | jq '.volumes[] | select(.state != \"ok\")'")
)
@workload_options
@option("--all", "-a", "everything", is_flag=True, help="Include named volumes that are not pinned.")
def list_(target: AnyTarget, everything: bool, cluster_name: str) -> None:
    """List pinned volumes, with their location and problems."""
    document = call(target, "synod", "ListVolumes", {"cluster": cluster_name, "everything": everything})
    rows = [VolumeRow(**row) for row in document["volumes"]]
    backups = document["backups"]
    cells = [
        (
            row.name,
            row.instance[:SHOWN_INSTANCE] or "-",
            row.host or "-",
            row.state,
            " ".join(row.services) or "-",
            " ".join(each[:SHOWN_INSTANCE] for each in row.other_copies) or "-",
            backups.get(row.name, "not backed up") if row.state != "unpinned" else "-",
        )
        for row in rows
    ]
    headings = "volume", "instance", "host", "state", "services", "other copies", "backup"
    emit_table(target.as_json, document, headings, cells)
    for row in rows:
        if row.reason and not target.as_json:
            warn(row.reason)


@volume.command(epilog=examples("synod volume move shop_data shop_uploads --to 77b0"))
@cluster_options
@click.argument("names", nargs=-1, required=True, metavar="VOLUME…")
@option("--to", required=True, metavar="INSTANCE", help="Destination instance.")
def move(target: Target, names: tuple[str, ...], to: str, cluster_name: str) -> None:
    """Move volumes and their services to another instance.

    Stops the services' tasks, copies and verifies the data, pins the volumes to the new instance, and
    deletes the old copy. If it is interrupted, nothing is lost and the tasks wait: run it again, or cancel
    by moving the volumes to the instance that they are on.
    """

    async def act(volumes: Volumes, find: Find) -> tuple[dict[str, Any], list[str]]:
        moved = await volumes.move(list(dict.fromkeys(names)), find(to))
        rows = [{**asdict(each), "verified": each.verified and each.verified._asdict()} for each in moved]
        return {"volumes": rows}, [
            f"volume {each.name} is on instance {each.instance[:SHOWN_INSTANCE]}"
            + (f": {it.entries} entries and {it.size} bytes verified" if (it := each.verified) else "")
            for each in moved
        ]

    _change(target, cluster_name, act)


@volume.command(epilog=examples("synod volume pin shop_data 3f2a", "synod volume pin shop_data 77b0 --empty"))
@cluster_options
@click.argument("name", metavar="VOLUME")
@click.argument("instance")
@option("--empty", is_flag=True, help="The instance has no copy: start with an empty volume.")
def pin(target: Target, name: str, instance: str, empty: bool, cluster_name: str) -> None:
    """Choose which instance's copy of a volume is used.

    For copies that have diverged, a volume restored from a backup, or a lost machine. Nothing is copied or
    deleted. Services that use another copy are restarted on this one.
    """

    async def act(volumes: Volumes, find: Find) -> tuple[dict[str, Any], list[str]]:
        view = find(instance)
        await volumes.pin(name, view, empty=empty)
        line = f"volume {name} is pinned to instance {view.id[:SHOWN_INSTANCE]}{', empty' if empty else ''}"
        return {"name": name, "instance": view.id, "empty": empty}, [line]

    _change(target, cluster_name, act)


@volume.command(epilog=examples("synod volume rm shop_data", "synod volume rm shop_data --on 77b0"))
@cluster_options
@click.argument("name", metavar="VOLUME")
@option("--on", multiple=True, metavar="INSTANCE", help="Delete only the unused copy there; repeatable.")
@option("--forget", is_flag=True, help="Continue if a machine is gone; its data is not deleted.")
def rm(target: Target, name: str, on: tuple[str, ...], forget: bool, cluster_name: str) -> None:
    """Delete a volume and all copies of its data.

    Exit code 2 while a task or a service uses it.
    """
    if on and forget:
        raise misuse("--on and --forget cannot be combined")

    async def act(volumes: Volumes, find: Find) -> tuple[dict[str, Any], list[str]]:
        if not on:
            deleted, left = await volumes.remove(name, forget=forget)
        else:
            views = {view.id: view for view in map(find, on)}
            for view in views.values():
                await volumes.remove_copy(name, view)
            deleted, left = [*views], []
        lines = [f"deleted volume {name} on instance {each[:SHOWN_INSTANCE]}" for each in deleted]
        lines += [f"volume {name} was left on instance {each[:SHOWN_INSTANCE]}: not deleted" for each in left]
        return {"name": name, "deleted": deleted, "forgotten": left}, lines

    _change(target, cluster_name, act)


def _change(target: Target, cluster_name: str, act: Act) -> None:
    async def run(journal: Journal) -> None:
        agents = VolumeClient(target.access())
        async with open_feed(journal, target) as feed:
            find_cluster(feed.state, cluster_name)
            volumes = Volumes(journal, feed, cluster_name, agents, warn)
            try:
                result, lines = await act(volumes, lambda text: find_instance(feed.state, cluster_name, text))
            except (VolumeRefused, AgentAway) as error:
                code = UNAVAILABLE if isinstance(error, AgentAway) else REJECTED
                raise CommandFailed(str(error), code=code) from None
        emit(target.as_json, {"cluster": cluster_name, **result}, *lines)

    with_journal(target, run, forever=True)
