"""Reads and updates rules for the handlers. Rules are few, so they are read from the journal each time."""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace

from cluster import offers
from cluster.arn import name_in
from cluster.records import Schedule, events
from cluster.records.events import Bus, Rule, Webhook
from cluster.state import ClusterState
from cluster.update import Table
from journal.client import Journal
from journal.offers import Delete, Offer, prefix_range
from journal.types import Revision
from synod.api.aws.errors import DENIED, ApiError, invalid
from synod.api.core.quotas import share_refusal
from synod.api.ecs.as_target import run_of
from synod.api.ecs.calls import Call
from synod.api.events.arns import NAME, bus_named
from synod.api.events.timing import fires, schedules_of, started_by
from synod.api.stream.route import to_read

RULE_TABLE = Table(Rule, events.rule_key, events.RULES)
WEBHOOK_TABLE = Table(Webhook, events.webhook_key, events.WEBHOOKS)
BUS_TABLE = Table(Bus, events.bus_key, events.BUSES)
RULES_MAX = 300
"""On all buses together."""


def not_found(message: str) -> ApiError:
    return ApiError("ResourceNotFoundException", message)


def too_many(message: str) -> ApiError:
    return ApiError("LimitExceededException", message)


def already_exists(what: str) -> ApiError:
    return ApiError("ResourceAlreadyExistsException", f"{what} already exists.")


def existing_bus(name: str, bus: Bus | None) -> Bus:
    if bus is None and name != events.DEFAULT_BUS:
        raise not_found(f"Event bus {name} does not exist.")
    return bus or Bus()


async def require_bus(journal: Journal, name: str) -> Offer:
    """Return the condition that a bus still exists. Raises ``ApiError``."""
    if name == events.DEFAULT_BUS:
        return Offer(())
    bus, revision = await BUS_TABLE.read(journal, name) if re.fullmatch(NAME, name) else (None, 0)
    existing_bus(name, bus)
    return Offer((), expect=((events.bus_key(name), revision),))


def rule_name(call: Call) -> str:
    """Return the full name of the rule that a call is about."""
    bus, name = call.get("EventBusName"), call.get("Name") or call.get("Rule", "")
    if arn := call.get("ResourceARN"):
        name = arn
        if path := name_in(arn, "events", "rule/"):
            bus, _, name = path.rpartition("/")
    if not re.fullmatch(NAME, name):
        raise invalid(f"{name[:200]!r} does not name a rule.")
    if not re.fullmatch(NAME, bus := bus_named(bus)):
        raise not_found(f"Event bus {bus[:200]!r} does not exist.")
    return events.rule_on(bus, name)


def short_name(rule: str) -> str:
    return rule.rpartition("/")[2]


def existing(call: Call, rule: Rule | None) -> Rule:
    if rule is None:
        name = rule_name(call)
        raise not_found(f"Rule {short_name(name)} does not exist on EventBus {events.bus_of(name)}.")
    return rule


async def find(call: Call) -> Rule:
    await require_bus(call.api.journal, events.bus_of(name := rule_name(call)))
    return existing(call, await RULE_TABLE.get(call.api.journal, name))


async def every(call: Call) -> list[Rule]:
    """Return the rules of the call's bus whose names begin with its ``NamePrefix``."""
    await require_bus(call.api.journal, bus := bus_named(call.get("EventBusName")))
    table = replace(RULE_TABLE, prefix=events.rules_prefix(bus))
    return [*(await call.api.list(table, call.get("NamePrefix", ""))).values()]


def confined(call: Call, rule: Rule) -> Rule:
    """Return a rule that matches no events that the caller could not read from the stream."""
    if events.bus_of(rule.name) != events.DEFAULT_BUS:
        return rule  # all or none: see ``rights.on_matching``
    names = ("*", "", *call.state.cluster_names()) if rule.clusters is None else rule.clusters
    allowed = tuple(part for name in names for part in _readable(call, name))
    if rule.pattern and not allowed:
        raise ApiError(DENIED, "A rule with a pattern needs ecs:DescribeTasks in some cluster.", status=403)
    return rule if allowed == names else replace(rule, clusters=allowed)


def _readable(call: Call, name: str) -> list[str]:
    """Return what is left of one of a rule's ``clusters`` for the caller."""
    cluster, _, team = name.partition("/")
    if call.who.may(to_read(call.arns, cluster, team)):
        return [name]
    own = () if team else call.who.tenant_of(cluster)
    return [f"{cluster}/{it}" for it in own if call.who.may(to_read(call.arns, cluster, it))]


async def change(call: Call, decide: Callable[[Rule | None], Rule | None]) -> None:
    """Replace the call's rule by ``decide(rule)``, which may run again. None means no rule."""
    name = rule_name(call)

    async def offer(_: ClusterState) -> tuple[Offer | None, None]:
        on_bus = await require_bus(call.api.journal, events.bus_of(name))
        old, revision = await RULE_TABLE.read(call.api.journal, name)
        await call.api.live.reached(revision)  # its schedules were written with it
        new = decide(old)
        if new == old:
            return None, None
        if new and (old is None or _timing(old) != _timing(new)):
            new = replace(new, scheduled_at=call.now())
        parts = [RULE_TABLE.offer(name, new, revision), *_schedules(call, old, new)]
        if old is None:
            parts += [await _room(call, name), on_bus]
        if new is None:
            parts.append(Offer((Delete(events.fired_key(name)),)))
        return offers.together(*parts, label=f"{call.operation} {name}"), None

    await call.change(offer)


async def discard(call: Call) -> None:
    """Delete the call's rule without reading it, with the schedules of its targets."""
    name = rule_name(call)

    def offer(state: ClusterState) -> Offer:
        views = (view for cluster in state.cluster_names() for view in state.schedules(cluster).values())
        own = [
            view for view in views if view.schedule.run and view.schedule.run.started_by == started_by(name)
        ]
        rule = Offer((Delete(events.rule_key(name)), Delete(events.fired_key(name))))
        return offers.together(rule, *map(offers.delete_schedule, own), label=f"{call.operation} {name}")

    await call.commit(offer)


def _timing(rule: Rule) -> tuple[str, bool, bool]:
    return rule.schedule, rule.enabled, fires(rule)


async def _room(call: Call, name: str) -> Offer:
    """Return the condition that there is room for one more rule."""
    found = await call.api.journal.scan(*prefix_range(events.ALL_RULES))
    owner = call.api.teams.owner
    names = (key.split(b"/", 2)[-1].decode(errors="replace") for key, _ in found.items)
    if why := share_refusal(owner(name), map(owner, names), RULES_MAX, "rules"):
        raise too_many(why)
    return Offer((), ranges=(prefix_range(events.ALL_RULES),), at=found.revision)


def _schedules(call: Call, old: Rule | None, new: Rule | None) -> Iterator[Offer]:
    """Yield what brings the schedules of a rule's targets in line with it."""
    had, wanted = (schedules_of(rule) if rule else {} for rule in (old, new))
    for place in sorted(had.keys() - wanted.keys()):
        if view := call.state.schedule(*place):
            yield offers.delete_schedule(view)
    for place, target in wanted.items():
        assert new is not None
        view = call.state.schedule(*place)
        was = view.schedule if view else None
        # A target that stays is not checked again: a rule can be disabled after its definition has gone.
        has_same_payer = old is not None and old.payers.get(target["Id"]) == new.payers.get(target["Id"])
        stays = has_same_payer and had.get(place) == target
        run = was.run if was and was.run and stays else run_of(call, target, started_by(new.name), new)[1]
        schedule = Schedule(
            expression=new.schedule,
            run=run,
            enabled=new.enabled,
            description=f"Target {target['Id']} of rule {new.name}",
            created_at=new.created_at,
            changed_at=call.now(),
        ).following(was)
        if schedule != was:
            revision = view.desired.revision if view and view.desired else Revision(0)
            yield offers.put_schedule(*place, schedule, revision)
