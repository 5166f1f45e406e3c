"""Selects the hosts that get ACME certificates, and the time to order each certificate. PURE.

Nothing but the routes says so: a host has one while a listener names its secret and has a rule for it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from math import inf

from cluster.kinds import Kind, digest
from cluster.network.targets import balanced_services
from cluster.records import BalancerProcess, Listener, Rule
from cluster.records.certificates import SECRETS, AcmeSettings, Certificate, host_refusal
from cluster.state import At, ClusterState
from journal.util.backoff import doubled_s

SETTINGS = "default"
"""The name of the one record of settings."""
RETRY_S = (120.0, 3_600.0)
"""The first and the longest pause. Let's Encrypt allows a host five failed validations an hour."""
HOURLY_FAILURES_MAX = 48
DAY_S = 86_400.0
"""The pause after that many: Let's Encrypt suspends a host that keeps failing more than once a day."""
DEFERRED_S = 600.0
"""The pause after the budget had no order for a host."""
LATE_S = 3_600.0
"""After a renewal is due, whatever keeps it from being tried."""
CHECK_S, CHECK_S_RANGE = 6 * 3_600.0, (60.0, 12 * 3_600.0)
"""Between two requests for renewal information: by default, and what a CA may ask for."""
CLOCK_SLACK_S = 300.0
"""A recorded time that is further in the future was read from a wrong clock, and delays nothing."""


def settings_of(state: ClusterState) -> AcmeSettings:
    at = state.records(Kind.ACME_SETTINGS).get(SETTINGS)
    return at.record if at else AcmeSettings()


def certificate_of(state: ClusterState, host: str) -> At[Certificate] | None:
    return state.records(Kind.CERTIFICATE).get(digest(host))


def hosts_of(rule: Rule) -> list[str]:
    return [
        host for condition in rule.conditions if condition.field == "host-header" for host in condition.values
    ]


def secured_rules(listener: Listener) -> Iterator[tuple[str, Rule]]:
    """Yield the rules of a listener whose host has its certificate by ACME, each after that host."""
    for rule in listener.rules if listener.certificates else ():
        for host in hosts_of(rule):
            if SECRETS + host in listener.certificates and not host_refusal(host):
                yield host, rule


def secured_routes(state: ClusterState) -> list[tuple[str, Rule]]:
    return [route for at in state.listeners.values() for route in secured_rules(at.record)]


def superseding_hosts(state: ClusterState, listener: Listener) -> set[str]:
    """Return the hosts for which a listener needs no supplied certificate any more.

    None while it has a route without a host: that gets a host's requests back when the host's route goes.
    """
    of_any_host = (listener.default_actions, *(rule.actions for rule in listener.rules if not hosts_of(rule)))
    if any(action.forward for actions in of_any_host for action in actions):
        return set()
    hosts = {host for host, _ in secured_rules(listener)}
    return {host for host in hosts if (at := certificate_of(state, host)) and at.record.redirects}


def wanted_hosts(state: ClusterState) -> set[str]:
    """Return the hosts that need a certificate. A route that has outlived its service needs none."""
    routes = secured_routes(state)
    served = balanced_services(state) if routes else {}

    def is_used(rule: Rule) -> bool:
        groups = [to.group for action in rule.actions for to in action.forward]
        return not groups or any(group in served or state.registered_targets(group) for group in groups)

    return {host for host, rule in routes if is_used(rule)}


def without_unused_certificates(listener: Listener) -> Listener:
    """Return a listener without the certificates of hosts that it has no route for, unless it needs one."""
    used = {SECRETS + host for host, _ in secured_rules(listener)}
    kept = tuple(name for name in listener.certificates if name in used or not name.startswith(SECRETS))
    return replace(listener, certificates=kept or listener.certificates)


def as_asked(settings: AcmeSettings) -> AcmeSettings:
    """Return ``Certificate.asked``."""
    return replace(settings, root=settings.root and digest(settings.root))


def renewal_at(certificate: Certificate, now: float) -> float:
    """The CA's advice can bring a renewal forward, as before a revocation, but cannot put it off."""
    return min(certificate.advised_at or inf, _last_third_at(certificate, now))


def check_at(certificate: Certificate, settings: AcmeSettings, now: float) -> float:
    """Return when to ask the CA whether a certificate should be renewed early."""
    if certificate.directory != settings.directory or now >= certificate.expires_at:
        return inf
    last_at, (least_s, most_s) = certificate.checked_at or certificate.obtained_at, CHECK_S_RANGE
    if last_at > now + most_s:  # by a wrong clock
        return now
    return last_at + min(max(certificate.check_after_s or CHECK_S, least_s), most_s)


def _last_third_at(certificate: Certificate, now: float) -> float:
    """Return when a third of the lifetime is left, by the certificate's dates or by our clock's count.

    So a clock that is behind does not let it expire, and one that is ahead does not order again at once.
    """
    third_s = (certificate.expires_at - certificate.valid_from) / 3
    by_dates = certificate.expires_at - third_s
    if certificate.obtained_at > now + CLOCK_SLACK_S:
        return by_dates
    return min(max(by_dates, certificate.obtained_at + third_s), certificate.obtained_at + 2 * third_s)


def trouble(certificate: Certificate, now: float) -> str:
    """Return why a host's alarm is raised, or ""."""
    late_at = renewal_at(certificate, now) + LATE_S if certificate.expires_at else inf
    why = certificate.cause or ("its renewal is overdue: see the API's log" if now >= late_at else "")
    return why and f"{certificate.host} gets no new certificate: {why}"


def retry_at(certificate: Certificate, settings: AcmeSettings, now: float) -> float:
    """Return when a failed or deferred order may be tried again."""
    is_deferred = 0 < certificate.deferred_at <= now + CLOCK_SLACK_S
    return max(
        certificate.deferred_at + DEFERRED_S if is_deferred else 0.0, _backoff_end(certificate, settings, now)
    )


def _backoff_end(certificate: Certificate, settings: AcmeSettings, now: float) -> float:
    """Other settings end ours; the CA's ends only with another CA."""
    asked, failures = certificate.asked, certificate.failures
    if not (failures and asked) or asked.directory != settings.directory:
        return 0.0
    if certificate.failed_at > now + CLOCK_SLACK_S:
        return 0.0
    pause_s = DAY_S if failures > HOURLY_FAILURES_MAX else doubled_s(RETRY_S[0], failures - 1, RETRY_S[1])
    return certificate.failed_at + max(certificate.retry_after_s, pause_s * (asked == as_asked(settings)))


def order_at(certificate: Certificate, settings: AcmeSettings, now: float, *, is_stored: bool) -> float:
    """Return when to ask the CA next. ``is_stored``: whether the certificate's secret still exists."""
    is_current = is_stored and certificate.expires_at and certificate.directory == settings.directory
    return max(renewal_at(certificate, now) if is_current else 0.0, retry_at(certificate, settings, now))


def serving_balancers(state: ClusterState) -> dict[str, BalancerProcess]:
    return {name: at.record for name, at in state.balancer_processes.items() if at.record.serves}


def lagging_balancers(state: ClusterState, port: int) -> dict[str, tuple[str, ...]]:
    """Return the troubles of each balancer whose report is older than the port's routes."""
    changed = max((at.revision for at in state.listeners.values() if at.record.port == port), default=0)
    return {
        name: at.record.troubles
        for name, at in state.balancer_processes.items()
        if (at.record.listeners_revision or 0) < changed
    }


def silent_balancers(state: ClusterState, certificate: Certificate) -> dict[str, str]:
    """Return the balancers that would not answer a host's challenge, each with the reason."""
    port, silent = settings_of(state).http_port, {}
    for name, process in serving_balancers(state).items():
        if challenge_mark(certificate) not in (process.answers or ()):
            why = _trouble_of(process.troubles, port) or f"it has no HTTP route at port {port}"
            silent[name] = f"balancer {name} does not answer challenges: {why}"
    return silent


def awaits_balancers(state: ClusterState, certificate: Certificate) -> bool:
    """Say whether a balancer that does not answer a host's challenge may be about to."""
    port, processes = settings_of(state).http_port, serving_balancers(state)
    silent = (processes[name] for name in silent_balancers(state, certificate))
    return any(not _trouble_of(process.troubles, port) for process in silent)


def is_unanswered(state: ClusterState, certificate: Certificate) -> bool:
    """Say whether no balancer at all would answer a host's challenge."""
    return silent_balancers(state, certificate).keys() == serving_balancers(state).keys()


def is_stuck(state: ClusterState, certificate: Certificate, now: float) -> bool:
    """Say whether a certificate's ``cause`` still holds up its order."""
    is_unheard = is_unanswered(state, certificate) and not awaits_balancers(state, certificate)
    return bool(certificate.cause) and (is_unheard or retry_at(certificate, settings_of(state), now) > now)


def _trouble_of(troubles: Iterable[str], port: int) -> str:
    return next((trouble for trouble in troubles if trouble.startswith(f"port {port} ")), "")


def challenge_mark(certificate: Certificate) -> str:
    """Return one of ``BalancerProcess.answers``."""
    return f"{certificate.host} {certificate.thumbprint[:8]}"


def is_served_everywhere(state: ClusterState, host: str) -> bool:
    """Say whether there are balancers, and each of them serves a host's certificate."""
    told = [process.secures or () for process in serving_balancers(state).values()]
    return bool(told) and all(host in hosts for hosts in told)
