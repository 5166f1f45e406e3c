"""CloudWatch Logs: what tasks write with ``awslogs``, and what programs push with PutLogEvents.

Lines stay with the agent whose container wrote them, and are asked for when somebody reads them. Beyond its
task a stream is kept for as long as its group says. A task's stream is ``prefix/container/task-id``.
Pushed events (``writing``, ``batches``) are with agents too, which ``homes`` chooses.
``unused`` deletes the streams that nobody needs. ``counter`` feeds the metrics of ``filters``.
``handover`` takes all logs off a machine: for ``mover`` if a pool removes it, else for ``leaving``.
"""

from collections.abc import Iterator, Sequence

from cluster.iam.containment import excess
from cluster.iam.documents import Statement
from cluster.records.logs import log_prefixes
from synod.api.auth.policy.builtin import Json, Permissions, allow, named_after
from synod.api.auth.policy.needs import Need, by_action
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.cloudwatch.rights import to_put
from synod.api.core.calls import Background, Call, Service
from synod.api.logs import counter, events, filters, groups, mover, policies, writing

HANDLERS = handlers_in(events, filters, groups, policies, writing)


def _on_group(call: Call[Arns]) -> Iterator[Need]:
    """Reading is permitted by whole groups, but can be denied by stream."""
    yield groups.need_on(call)
    if (stream := call.get("logStreamName")) and call.who.is_denied(need := groups.need_on(call, stream)):
        yield need


def _on_stream(call: Call[Arns]) -> Iterator[Need]:
    """Writing may be permitted by stream. But a stream's name must not make a group fit ``*-prod``."""
    if any("*" in team for team in call.who.teams):
        yield groups.need_on(call)
    yield groups.need_on(call, call.get("logStreamName"))


def _on_policy(call: Call[Arns]) -> Iterator[Need]:
    yield from _on_group(call) if call.get("resourceArn") else by_action("logs")(call)


def _to_filter(call: Call[Arns]) -> Iterator[Need]:
    """The counts of a pattern tell what lines contain, so the caller must be allowed to search them all."""
    yield from _on_group(call)
    yield (search := groups.need_on(call)._replace(action="logs:FilterLogEvents"))
    wanted = Statement(True, (search.action.lower(),), (f"{search.resource}*",))
    denies = (it for it in call.who.statements if not it.allows and it.unless is None)
    if excess((wanted,), (wanted, *denies)):
        raise call.who.refusal(search, call.arns.account, "with an explicit deny of some of its streams")
    yield from (to_put(call.arns, it["metricNamespace"]) for it in call.get("metricTransformations", ()))


def _to_list_filters(call: Call[Arns]) -> Iterator[Need]:
    """Without a group, a team needs the action only on its own: it is shown no others."""
    names = [call.get("logGroupName")] if call.get("logGroupName") else ["*", *call.who.teams]
    needs = [groups.need_on(call, group=name) for name in names]
    yield next(filter(call.who.may, needs), needs[0])


def _team(team: str, _others: Sequence[str]) -> Iterator[Json]:
    yield allow(["logs:*"], *named_after(team, "logs", [f"log-group:{it}" for it in log_prefixes(team)]))


NAMES = {
    errors.INVALID: "InvalidParameterException",
    errors.SERVER: "ServiceUnavailableException",
    errors.TOO_MANY_TAGS: "TooManyTagsException",
    errors.CONTENDED: "OperationAbortedException",
}

PERMISSIONS = Permissions(
    read=("logs:Describe*", "logs:List*", "logs:FilterLogEvents", "logs:GetLogEvents", "logs:Test*"),
    shared=["logs:DescribeLogGroups", "logs:ListLogGroups", "logs:TestMetricFilter"],
    team=_team,
)

SERVICE = Service(
    name="logs",
    version="2014-03-28",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    rights={
        **dict.fromkeys(HANDLERS, _on_group),
        **dict.fromkeys(handlers_in(writing), _on_stream),
        **dict.fromkeys(handlers_in(policies), _on_policy),
        **dict.fromkeys(("DescribeLogGroups", "ListLogGroups", "TestMetricFilter"), by_action("logs")),
        "PutMetricFilter": _to_filter,
        "DescribeMetricFilters": _to_list_filters,
    },
    errors=NAMES,
    background=lambda api: Background(
        [groups.Deletions(api.settings.sweep_interval_s, lambda: api.live.state), mover.Mover(api)],
        [counter.Counter(api).run],
    ),
)
