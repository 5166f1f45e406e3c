"""A listener's rules in HAProxy's words. PURE.

What users write gets there only as a quoted word, or as a regular expression that means just itself.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping, Sequence

from balancer.wanted import is_tcp
from cluster.records import Action, Condition, Listener
from cluster.records.balancing import REDIRECT_DEFAULTS

BACKEND = "g-"
"""Before the name of a target group."""
_HOST = "req.hdr(host),regsub(:[0-9]+$,)"


def routes(listener: Listener, groups: Container[str]) -> tuple[list[str], list[str]]:
    """Return the lines that look at a request or answer it, and those that choose a backend.

    HAProxy runs all of the first kind before any of the second, whatever their order. So the rule that
    matches first is noted in a variable, and every action asks for that.
    """
    if is_tcp(listener):
        return [], list(_forward(listener.default_actions, "TRUE", groups))
    lines = ["http-request set-var(txn.rule) int(0)", f"http-request set-var(txn.host) {_HOST}"]
    rules = sorted(listener.rules, key=lambda rule: rule.priority)
    for number, rule in enumerate(rules, 1):
        tests = {f"r{number}c{index}": _test(each) for index, each in enumerate(rule.conditions)}
        lines += [f"acl {name} {test}" for name, test in tests.items()]
        lines.append(f"http-request set-var(txn.rule) int({number}) if {_chosen(0)} {' '.join(tests)}")
    backends: list[str] = []
    for number, actions in enumerate((listener.default_actions, *(rule.actions for rule in rules))):
        lines += [f"http-request {answer} if {_chosen(number)}" for answer in _answers(actions, listener)]
        backends += _forward(actions, _chosen(number), groups)
    return lines, backends


def _chosen(number: int) -> str:
    return f"{{ var(txn.rule) -m int {number} }}"


def _test(condition: Condition) -> str:
    values = condition.values
    patterns = " ".join(quoted(f"^{glob(value)}$") for value in values)
    match condition.field:
        case "host-header":
            return f"var(txn.host) -i -m reg {patterns}"
        case "path-pattern":
            return f"path -m reg {patterns}"
        case "http-header":
            return f"req.fhdr({re.sub(r'[^A-Za-z0-9_.-]', '-', condition.name)}) -i -m reg {patterns}"
        case "http-request-method":
            return f"method -- {' '.join(map(quoted, values))}"
        case "source-ip":
            return f"src -- {' '.join(map(quoted, values))}"
        case "query-string":
            pairs = (glob(f"*{value}" if value.startswith("=") else value, "[^&]") for value in values)
            return "query -i -m reg " + " ".join(quoted(f"(^|&){pair}(&|$)") for pair in pairs)
    return "always_false"


def _answers(actions: Sequence[Action], listener: Listener) -> Iterator[str]:
    for action in actions:
        config = action.config
        if action.type == "redirect":
            yield "set-var-fmt(txn.to) " + quoted(_location(config, listener))
            code = 301 if config.get("StatusCode") == "HTTP_301" else 302
            yield "set-var(txn.to) var(txn.to),regsub([?]$,)"
            yield f"redirect code {code} location %[var(txn.to)]"
        elif action.type == "fixed-response":
            kind, body = str(config.get("ContentType") or "text/plain"), str(config.get("MessageBody") or "")
            content = f" content-type {quoted(kind)} string {quoted(body)}" if body else ""
            yield f"return status {quoted(str(config.get('StatusCode', 200)))}{content}"


def _forward(actions: Sequence[Action], test: str, groups: Container[str]) -> Iterator[str]:
    """Share requests by weight. Each line draws anew, among the groups that are left."""
    shares = [to for action in actions for to in action.forward if to.weight > 0 and to.group in groups]
    left = sum(share.weight for share in shares)
    for share in shares:
        draw = f" {{ rand({left}) lt {share.weight} }}" if share.weight < left else ""
        yield f"use_backend {BACKEND}{share.group} if {test}{draw}"
        left -= share.weight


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


def glob(text: str, anything: str = ".") -> str:
    """Return ELBv2's ``*`` and ``?`` as a regular expression. Only the last star backtracks, so that no
    request takes long to match."""
    first, *rest = (anything.join(map(re.escape, part.split("?"))) for part in text.split("*"))
    middle = "".join(f"(?>{anything}*?{part})" for part in rest[:-1])
    return f"{first}{middle}{anything}*{rest[-1]}" if rest else first


def quoted(text: str) -> str:
    """Return a text as one word of the configuration, whatever is in it. Only NUL cannot be said."""
    plain = text.replace("\0", " ")
    return "'" + re.sub(r"[\x01-\x1f\x7f']", lambda found: f"'\\x{ord(found[0]):02x}'", plain) + "'"
