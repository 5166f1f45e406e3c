"""``synod mesos`` as a program: an API process that serves a Mesos master's port."""

import trio

from cluster.keys import DEFAULT_CLUSTER
from cluster.ops import ClusterNotFound, find_cluster
from synod.api.core.ports import Dialect
from synod.api.mesos import files, tools
from synod.api.mesos.calls import PATH, Scheduler
from synod.api.mesos.streams import Streams
from synod.server.main import Process

UNAVAILABLE_DELAY_S = 1.0
"""Clients retry only a 503, and without a pause."""


def dialect(cluster: str, streams: Streams) -> Dialect:
    scheduler = Scheduler(cluster, streams)
    return Dialect(
        name="mesos",
        calls=[
            ("POST", PATH, scheduler.respond),
            *tools.calls(cluster),
            *files.calls(cluster),
        ],
        public=tools.PUBLIC,
        not_allowed="This path does not take this method.",
        reads_latest=False,
        delay_max_s=5.0,  # a framework ends at its first 429, and waits 10 s for a response
        unavailable_delay_s=UNAVAILABLE_DELAY_S,
        is_owed=scheduler.is_owed,
        streams=lambda: streams.count,
    )


async def serve(cluster: str, process: Process) -> None:
    """Serve until the process is to stop. Raises ``OSError`` if the port is taken."""
    try:
        if cluster != DEFAULT_CLUSTER:
            find_cluster(process.feed.state, cluster)
    except ClusterNotFound as unknown:  # no error: its first agent creates it
        process.app.api.log.warning("mesos.unknown_cluster", reason=str(unknown))
    failure: OSError | None = None
    async with trio.open_nursery() as nursery:
        streams = Streams(process.app.api, process.feed, cluster, process.stop, nursery)
        try:
            await process.serve_ports((process.options.settings.listen, dialect(cluster, streams)))
        except OSError as error:  # the nursery would wrap it in a group
            failure = error
        nursery.cancel_scope.cancel()
    if failure:
        raise failure
