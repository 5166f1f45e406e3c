"""Reads and changes rules for the calls. They are few, and are read from the journal each time."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, TypeVar

from api.aws import pages
from api.aws.errors import DENIED, ApiError, invalid
from api.core.calls import CHANGES_MAX
from api.core.quotas import share_refusal
from api.ecs.as_target import run_of
from api.ecs.calls import Call
from api.events.arns import NAME
from api.events.timing import fires, schedules_of, started_by
from api.stream.route import to_read
from cluster import offers
from cluster.codec import Record
from cluster.records import Schedule
from cluster.records.events import RULES, Rule, fired_key, readable, rule_key
from journal.client import OfferRejected
from journal.errors import OfferInvalid
from journal.offers import Delete, Offer, Put, prefix_range
from journal.types import Revision

RULES_MAX = 300
BUS = "default"

R = TypeVar("R", bound=Record)


def not_found(message: str) -> ApiError:
    return ApiError("ResourceNotFoundException", message)


def too_many(message: str) -> ApiError:
    return ApiError("LimitExceededException", message)


def check_bus(name: str | None) -> None:
    if name is not None and name.rpartition(":event-bus/")[2] != BUS:
        raise not_found(f"Event bus {name} does not exist: there is only {BUS}.")


def rule_name(call: Call) -> str:
    """Return the name of the rule that a call is about."""
    name: str = call.get("Name") or call.get("Rule") or call.get("ResourceARN").rpartition(":rule/")[2]
    if not re.fullmatch(NAME, name):
        raise invalid(f"{name[:200]!r} does not name a rule.")
    return name


def existing(call: Call, rule: Rule | None) -> Rule:
    if rule is None:
        raise not_found(f"Rule {rule_name(call)} does not exist on EventBus {BUS}.")
    return rule


async def find(call: Call) -> Rule:
    check_bus(call.get("EventBusName"))
    at = await call.api.journal.get(rule_key(rule_name(call)))
    return existing(call, readable(Rule, at.value) if at else None)


async def every(call: Call, kind: type[R], prefix: bytes) -> dict[str, R]:
    """Return the records under a prefix whose names begin with the call's ``NamePrefix``."""
    check_bus(call.get("EventBusName"))
    found = await call.api.journal.scan(*prefix_range(prefix + call.get("NamePrefix", "").encode()))
    named = ((key[len(prefix) :].decode(errors="replace"), at.value) for key, at in found.items)
    return {name: record for name, value in named if (record := readable(kind, value))}


def paged(call: Call, member: str, items: Mapping[str, Any]) -> dict[str, Any]:
    """Return the page that a call asks for, of items by name."""
    params = dict(call.params)
    params.update(maxResults=params.pop("Limit", None), nextToken=params.pop("NextToken", None))
    page = pages.page(call.operation, params)
    names, token = page.cut((name for name in sorted(items) if name > page.after), str)
    return {member: [items[name] for name in names], "NextToken": token}


def confined(call: Call, rule: Rule) -> Rule:
    """Return a rule that matches no events that the caller could not read from the stream."""
    names = ("*", "", *call.state.cluster_names()) if rule.clusters is None else rule.clusters
    allowed = tuple(name for name in names if call.who.may(to_read(call.arns, name)))
    if rule.pattern and not allowed:
        raise ApiError(DENIED, "A rule with a pattern needs ecs:DescribeTasks in some cluster.", status=403)
    return rule if allowed == names else replace(rule, clusters=allowed)


async def change(call: Call, decide: Callable[[Rule | None], Rule | None]) -> None:
    """Replace the call's rule by what ``decide`` makes of it; None is no rule. It may be asked again."""
    check_bus(call.get("EventBusName"))
    journal, name = call.api.journal, rule_name(call)
    key = rule_key(name)
    for _ in range(CHANGES_MAX):
        at = await journal.get(key)
        await call.api.live.reached(at.mod if at else 0)  # its schedules were written with it
        old = readable(Rule, at.value) if at else None
        new = decide(old)
        if new == old:
            return
        if new and (old is None or _timing(old) != _timing(new)):
            new = replace(new, scheduled_at=call.now())
        mutations = (Put(key, new.pack()),) if new else (Delete(key), Delete(fired_key(name)))
        parts = [Offer(mutations, expect=((key, at.mod if at else 0),)), *_schedules(call, old, new)]
        if old is None:
            parts.append(await _room(call, name))
        try:
            await journal.offer(offers.together(*parts, label=f"{call.operation} {name}"))
            return
        except OfferRejected:
            await call.api.live.latest()
        except OfferInvalid as error:
            raise invalid(f"The rule is too large: {error}") from None
    raise ApiError("ConcurrentModificationException", f"Rule {name} keeps being changed by others.")


def _timing(rule: Rule) -> tuple[str, bool, bool]:
    return rule.schedule, rule.enabled, fires(rule)


async def _room(call: Call, name: str) -> Offer:
    """Return the condition that there is room for one more rule."""
    found = await call.api.journal.scan(*prefix_range(RULES))
    if len(found.items) >= RULES_MAX:
        raise too_many(f"There can be at most {RULES_MAX} rules.")
    owner = call.api.teams.owner
    names = (key[len(RULES) :].decode(errors="replace") for key, _ in found.items)
    if why := share_refusal(owner(name), map(owner, names), RULES_MAX, "rules"):
        raise too_many(why)
    return Offer((), ranges=(prefix_range(RULES),), at=found.revision)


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
        run = was.run if was and had.get(place) == target else run_of(call, target, started_by(new.name))[1]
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
