"""The operation of ``synod volume list``."""

from dataclasses import asdict

from cluster.ops import find_cluster
from cluster.status.volume_rows import volume_rows
from synod.commands.backups import LIST, backup_rows
from synod.commands.session import Json, Session


async def list_volumes(session: Session, *, cluster: str, everything: bool = False) -> Json:
    await session.permissions.require_all([LIST])
    state = (await session.feed()).state
    find_cluster(state, cluster)
    rows = volume_rows(state, cluster, everything=everything)
    return {
        "cluster": cluster,
        "revision": state.revision,
        "volumes": [*map(asdict, rows)],
        # Not in the rows: released commands reject a row with a field that they do not know.
        "backups": {row["volume"]: row["state"] for row in backup_rows(state, cluster, session.wall())},
    }
