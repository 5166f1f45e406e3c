"""A listener's rules as HAProxy configuration. PURE."""

from collections.abc import Iterator, Mapping, Sequence

from balancer.matching import acl_of, canonical_forms, quoted
from balancer.wanted import is_tcp
from cluster.records import Action, Listener, TargetGroup
from cluster.records.balancing import REDIRECT_DEFAULTS

BACKEND = "g-"
"""Before the name of a target group."""
_NONE: Mapping[str, str] = frozendict()


def routes(
    listener: Listener, groups: Mapping[str, TargetGroup], stand_ins: Mapping[str, str] = _NONE
) -> tuple[list[str], list[str]]:
    """Return the lines that look at a request or answer it, and those that choose a backend.

    HAProxy runs all of the first kind before any of the second, whatever their order. So the rule that
    matches first is noted in a variable, and every action asks for that.
    ``stand_ins``: by a staged release's group, the one that gets its requests while it has no target.
    """
    if is_tcp(listener):
        return [], list(_forward(listener.default_actions, "TRUE", groups, stand_ins))
    fields = {condition.field for rule in listener.rules for condition in rule.conditions}
    lines = ["http-request set-var(txn.rule) int(0)", *canonical_forms(fields)]
    rules = sorted(listener.rules, key=lambda rule: rule.priority)
    for number, rule in enumerate(rules, 1):
        tests = {f"r{number}c{index}": acl_of(each) for index, each in enumerate(rule.conditions)}
        lines += [f"acl {name} {test}" for name, test in tests.items()]
        lines.append(f"http-request set-var(txn.rule) int({number}) if {_chosen(0)} {' '.join(tests)}")
    backends: list[str] = []
    for number, actions in enumerate((listener.default_actions, *(rule.actions for rule in rules))):
        lines += [f"http-request {answer} if {_chosen(number)}" for answer in _answers(actions, listener)]
        backends += _forward(actions, _chosen(number), groups, stand_ins)
    return lines, backends


def _chosen(number: int) -> str:
    return f"{{ var(txn.rule) -m int {number} }}"


def _answers(actions: Sequence[Action], listener: Listener) -> Iterator[str]:
    for action in actions:
        config = action.config
        if action.type == "redirect":
            yield "set-var-fmt(txn.to) " + quoted(_location(config, listener))
            code = {"HTTP_301": 301, "HTTP_308": 308}.get(str(config.get("StatusCode")), 302)
            yield "set-var(txn.to) var(txn.to),regsub([?]$,)"
            yield f"redirect code {code} location %[var(txn.to)]"
        elif action.type == "fixed-response":
            kind, body = str(config.get("ContentType") or "text/plain"), str(config.get("MessageBody") or "")
            content = f" content-type {quoted(kind)} string {quoted(body)}" if body else ""
            yield f"return status {quoted(str(config.get('StatusCode', 200)))}{content}"


def _forward(
    actions: Sequence[Action], test: str, groups: Mapping[str, TargetGroup], stand_ins: Mapping[str, str]
) -> Iterator[str]:
    """Share requests by weight. Each line draws anew, among the groups that are left."""
    shares = [to for action in actions for to in action.forward if to.weight > 0 and to.group in groups]
    left = sum(share.weight for share in shares)
    for share in shares:
        # A session that went back and forth between two releases would lose its cookie, and so its task.
        is_sticky = (own := groups.get(stand_ins.get(share.group, ""))) is not None and own.is_sticky
        number = f"src,crc32(1),mod({left})" if is_sticky else f"rand({left})"
        draw = f" {{ {number} lt {share.weight} }}" if share.weight < left else ""
        has_targets = f" {{ nbsrv({BACKEND}{share.group}) gt 0 }}" * (share.group in stand_ins)
        yield f"use_backend {BACKEND}{share.group} if {test}{draw}{has_targets}"
        left -= share.weight
    if shares and (stand_in := stand_ins.get(shares[-1].group, "")) in groups:
        yield f"use_backend {BACKEND}{stand_in} if {test}"


def _location(config: Mapping[str, object], listener: Listener) -> str:
    """Return where a redirect leads: ELBv2's #{host} and the like stand for what the request had."""
    told = {name: str(config.get(name, usual)) for name, usual in REDIRECT_DEFAULTS.items()}
    text = f"{told['Protocol'].lower()}://{told['Host']}:{told['Port']}{told['Path']}?{told['Query']}"
    samples = {
        "%": "%%",
        "#{protocol}": listener.protocol.lower(),
        "#{host}": "%[var(txn.host)]",
        "#{port}": str(listener.port),
        "#{path}": "%[path,regsub(^/,)]",
        "#{query}": "%[query]",
    }
    for place, sample in samples.items():
        text = text.replace(place, sample)
    return text
