"""Challenge responses, redirects and certificate selection for hosts with ACME certificates. PURE.

The answer to an HTTP-01 challenge is its token and the account's thumbprint (RFC 8555, 8.3). So every
balancer can give it without knowing of any order, and it proves nothing for another account.

A host's plain route redirects once its certificate is served everywhere. Until then it responds with 503,
unless the site was served in plaintext before.
"""

from collections.abc import Callable, Iterator, Set
from dataclasses import replace

from balancer.matching import quoted
from balancer.wanted import Wanted
from cluster.network.https import challenge_mark, secured_rules
from cluster.records import Action, Listener, Rule
from cluster.records.certificates import SECRETS, Certificate

CHALLENGES = "/.well-known/acme-challenge/"
_UNAVAILABLE = Action(
    type="fixed-response",
    config={"StatusCode": "503", "ContentType": "text/plain", "MessageBody": "No certificate yet"},
)


def without_unissued(wanted: Wanted, has: Callable[[str], bool]) -> Wanted:
    """Leave out certificates that are still to come, and listeners that have no other: that is no trouble.

    ``has``: whether this balancer has a certificate. Then it stays, even if its record cannot be read.
    """
    issued = {SECRETS + host for host, certificate in wanted.certificates.items() if certificate.expires_at}
    listeners = []
    for listener in wanted.listeners:
        names = tuple(
            name
            for name in listener.certificates
            if not name.startswith(SECRETS) or name in issued or has(name)
        )
        if names or not listener.certificates:
            listeners.append(replace(listener, certificates=names))
    return wanted._replace(listeners=tuple(listeners))


def with_supplied_narrowed(wanted: Wanted, hosts_in: Callable[[str], Set[str]]) -> Wanted:
    """Keep supplied certificates from hiding those from ACME.

    Their order cannot do that: of two for one host, HAProxy serves the one that it has had for longer.
    """
    narrowed = {}
    for listener in wanted.listeners:
        obtained = {host for host, _ in secured_rules(listener)}
        for name in listener.certificates if obtained else ():
            if not name.startswith(SECRETS) and hosts_in(name) & obtained:
                narrowed[listener.port, name] = sorted(hosts_in(name) - obtained)
    return wanted._replace(narrowed=narrowed)


def with_redirects(wanted: Wanted) -> Wanted:
    """Send plain requests to the HTTPS route that has the same conditions. 308 keeps method and body."""
    ports = {
        rule.conditions: listener.port
        for listener in reversed(wanted.listeners)
        for host, rule in secured_rules(listener)
        if host in wanted.certificates and wanted.certificates[host].redirects
    }

    def served(listener: Listener, rule: Rule) -> Rule:
        if _is_plain(listener, wanted) and rule.conditions in ports:
            return replace(rule, actions=_redirect(ports[rule.conditions]))
        return replace(rule, actions=(_UNAVAILABLE,)) if rule.only_redirects else rule

    listeners = (
        replace(listener, rules=tuple(served(listener, rule) for rule in listener.rules))
        for listener in wanted.listeners
    )
    return wanted._replace(listeners=tuple(listeners))


def _redirect(port: int) -> tuple[Action]:
    return (Action(type="redirect", config={"Protocol": "HTTPS", "Port": port, "StatusCode": "HTTP_308"}),)


def _is_plain(listener: Listener, wanted: Wanted) -> bool:
    return listener.port == wanted.http_port and listener.protocol == "HTTP"


def _challenged(listener: Listener, wanted: Wanted) -> list[Certificate]:
    certificates = wanted.certificates.values() if _is_plain(listener, wanted) else ()
    return [certificate for certificate in certificates if certificate.thumbprint]


def challenge_answers(listener: Listener, wanted: Wanted) -> Iterator[str]:
    """Yield what comes before all rules, so that no target can answer for a host in the cluster's place."""
    is_challenge = f"{{ path -m reg {quoted(f'^{CHALLENGES}[A-Za-z0-9_-]+$')} }}"
    for certificate in _challenged(listener, wanted):
        is_for_host = f"{{ req.fhdr(host),field(1,:) -i -m str {certificate.host} }}"
        answer = quoted(f"%[path,field(-1,/)].{certificate.thumbprint}")
        response = f"status 200 content-type text/plain lf-string {answer}"
        yield f"http-request return {response} if {is_for_host} {is_challenge}"


def answered(wanted: Wanted) -> tuple[str, ...]:
    """Return ``BalancerProcess.answers`` of what is served."""
    return tuple(
        challenge_mark(one) for listener in wanted.listeners for one in _challenged(listener, wanted)
    )


def secured(wanted: Wanted) -> tuple[str, ...]:
    """Return ``BalancerProcess.secures`` of what is served."""
    return tuple(sorted({host for listener in wanted.listeners for host, _ in secured_rules(listener)}))
