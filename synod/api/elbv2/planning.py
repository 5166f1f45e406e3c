"""Plans changes to the listeners that all teams share: which routes overlap, and what a removal leaves."""

import itertools
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace

from cluster import keys
from cluster.network.https import secured_rules, settings_of, without_unused_certificates
from cluster.network.targets import balanced_services
from cluster.records import Action, Listener, Rule
from journal.offers import Delete, Mutation
from synod.api.elbv2.lookup import Call, default_rule, put, with_rule
from synod.api.elbv2.moves import PROJECT_TAG, destinations_of, groups_of

SHARED = {"synod": "application", "synod-tcp": "network"}
"""The load balancers of new listeners, and their types."""


NOT_FOUND = (Action(type="fixed-response", config={"StatusCode": "404"}),)
"""A listener's response to a request for which no service is exposed."""


def without_rules(listener: Listener, rules: Iterable[Rule]) -> Mutation:
    """A listener without routes is deleted, which frees its port."""
    for rule in rules:
        if rule.conditions:
            listener = with_rule(listener, rule.id, None)
        else:
            listener = replace(listener, default_actions=NOT_FOUND)
    is_empty = not listener.rules and listener.default_actions == NOT_FOUND
    return Delete(keys.listener(listener.id)) if is_empty else put(without_unused_certificates(listener))


def without_plain_twin(call: Call, listener: Listener, rule: Rule) -> list[Mutation]:
    """Left alone, the route that was redirected would serve the host unencrypted."""
    plain = listener_at(call, settings_of(call.state).http_port)
    if plain is None or plain is listener or all(rule != secured for _, secured in secured_rules(listener)):
        return []
    secured_at = (at.record for at in call.state.listeners.values() if at.record is not listener)
    if any(one.conditions == rule.conditions for other in secured_at for _, one in secured_rules(other)):
        return []  # it is redirected to another port now
    route = rule.conditions, destinations_of(rule)
    twins = [twin for twin in plain.rules if (twin.conditions, destinations_of(twin)) == route]
    twins = [one for one in twins if all(tag in one.tags for tag in rule.tags if tag.key == PROJECT_TAG)]
    return [without_rules(plain, twins)] if twins and plain.balancer in SHARED else []


def listener_at(call: Call, port: int) -> Listener | None:
    return next((at.record for at in call.state.listeners.values() if at.record.port == port), None)


def overlapped(listener: Listener, new: Rule) -> Iterator[Rule]:
    """Yield the rules that may lose requests to a new one, or that claim one of its hosts.

    A host goes to whoever claims it first, with all its paths. Rules for any host yield to an exact one.
    """

    def patterns(rule: Rule, field: str) -> list[str]:
        return [value for each in rule.conditions if each.field == field for value in each.values]

    def overlaps(rule: Rule, field: str) -> bool:
        pairs = itertools.product(patterns(rule, field) or ["*"], patterns(new, field) or ["*"])
        return any(_may_both_match(*pair) for pair in pairs)

    hosts = patterns(new, "host-header")
    is_exact = bool(hosts) and not set("".join(hosts)) & set("*?")
    for rule in (*listener.rules, default_rule(listener)):
        if hosts and patterns(rule, "host-header"):
            takes = overlaps(rule, "host-header")
        else:
            is_later = not rule.conditions or rule.priority > new.priority
            takes = is_later and not is_exact and overlaps(rule, "path-pattern")
        if takes and rule.actions != NOT_FOUND:
            yield rule


def _may_both_match(one: str, other: str) -> bool:
    """Whether some text may match two patterns. It compares their literal ends, and errs towards yes."""
    ours, theirs = re.split(r"[*?]", one.lower()), re.split(r"[*?]", other.lower())
    if len(ours) == len(theirs) == 1:
        return ours == theirs
    starts = ours[0].startswith(theirs[0]) or theirs[0].startswith(ours[0])
    return starts and (ours[-1].endswith(theirs[-1]) or theirs[-1].endswith(ours[-1]))


def is_abandoned(call: Call, rule: Rule) -> bool:
    """Say whether a rule forwards only to groups without targets, as when their service was removed."""
    groups, served = groups_of(rule), balanced_services(call.state)
    return bool(groups) and not any(name in served or call.state.registered_targets(name) for name in groups)
