"""``synod metric rm``. CloudWatch cannot delete a metric; here their number is limited."""

from collections.abc import Mapping

from cluster.measure.stored import METRICS
from cluster.ops import near
from synod.api.cloudwatch.store import delete
from synod.commands.session import Json, Rejected, Session


async def delete_metrics(
    session: Session, *, namespace: str, name: str, dimensions: Mapping[str, str]
) -> Json:
    """Delete the metrics of a name that have at least these dimensions."""
    await session.permissions.require("cloudwatch:DeleteMetrics", f"namespace/{namespace}")
    stored = await METRICS.list(session.journal)
    own = {series: each.metric for series, each in stored.items() if each.metric.namespace == namespace}
    named = {series: metric for series, metric in own.items() if metric.name == name}
    doomed = [series for series, metric in named.items() if dimensions.items() <= metric.dimensions.items()]
    if not doomed:
        why = " with these dimensions" if named else near(name, {metric.name for metric in own.values()})
        raise Rejected(f"there is no stored metric {namespace[:255]}/{name[:255]}{why}")
    await delete(session.journal, doomed, session.wall())
    return {"deleted": len(doomed)}
