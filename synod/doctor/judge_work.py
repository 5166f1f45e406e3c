"""Turns the state of a machine's programs, and its trial tasks, into findings. PURE."""

from collections.abc import Iterator, Sequence

from agent.decide.firewall import EFFECTS
from agent.decide.paths import CUT_OFF
from agent.dns.wire import Code
from synod.doctor.facts import Trial, Work
from synod.doctor.judge import Finding, Level


def judge_work(work: Work) -> Iterator[Finding]:
    """Yield "ok" only for what was tried."""
    yield from _programs(work)
    log = _log_of(work.agent, work)
    if work.untried:
        yield Finding("tasks", Level.UNKNOWN, f"not tried: {work.untried[0]}", work.untried[1])
    if work.journal_error:
        yield Finding("tasks", Level.PROBLEM, f"none can start: {work.journal_error}", "see `synod status`")
    started = [trial for trial in work.trials if not (trial.not_placed or trial.not_started)]
    for trial in work.trials:
        if trial.not_placed:
            text = f"{trial.kind} was not placed here: {trial.not_placed}"
            yield Finding("tasks", Level.UNKNOWN, text, "see `synod instance list`")
        elif trial.not_started:
            yield Finding("tasks", Level.PROBLEM, f"{trial.kind} does not start: {trial.not_started}", log)
    if started and len(started) == len(work.trials):
        yield Finding("tasks", Level.OK, f"{_count(started)} started")
    if reason := next(filter(None, (trial.not_entered for trial in started)), ""):
        for check in ("names", "reach"):
            yield Finding(check, Level.UNKNOWN, f"not tried: {reason}", "run this as root, beside the agent")
    elif started:
        yield from _names(started, work.serves_dns, log)
        yield from _reach(started, dict(work.programs).get(work.agent, ""))
    if work.no_sandbox:
        text = f"processes cannot have one: {work.no_sandbox}"
        yield Finding("sandbox", Level.WARNING, text, "if you use --sandbox, fix that and restart the agent")


def _programs(work: Work) -> Iterator[Finding]:
    unwell = [(name, health) for name, health in work.programs if health != "ok"]
    for name, health in unwell:
        if health.startswith("degraded"):
            yield Finding("programs", Level.WARNING, f"{name} is {health}", _log_of(name, work))
        else:
            yield Finding("programs", Level.PROBLEM, f"{name} is not ready: {health}", _log_of(name, work))
    if work.programs and not unwell:
        yield Finding("programs", Level.OK, f"ready: {', '.join(name for name, _ in work.programs)}")


def _names(trials: Sequence[Trial], serves_dns: bool, log: str) -> list[Finding]:
    findings, is_outside_known = [], True
    for trial in trials:
        asked = ", ".join(trial.resolvers) or "none"
        if trial.outside is None and serves_dns:
            text = f"{trial.kind} gets no response from its resolver ({asked})"
            findings.append(Finding("names", Level.PROBLEM, text, f"see the check firewall; {log}"))
        elif trial.unknown_namespace:
            text = f"{trial.kind} does not resolve names in {trial.unknown_namespace} (resolver: {asked})"
            findings.append(Finding("names", Level.PROBLEM, text, log))
        elif trial.outside not in (Code.NOERROR, Code.NXDOMAIN):
            is_outside_known = False
    if not is_outside_known:  # a machine need not have a way outside
        fix = "check the machine's /etc/resolv.conf, or the agent's --dns-upstream"
        findings.append(Finding("names", Level.WARNING, "tasks do not resolve outside names", fix))
    return findings or [Finding("names", Level.OK, f"resolved in {_count(trials)}")]


def _reach(trials: Sequence[Trial], agent_health: str) -> list[Finding]:
    fix = "see the check firewall, and that the agent has the machine's address: `synod instance list`"
    findings = [
        Finding("reach", Level.PROBLEM, f"{trial.kind} is not reached at {trial.unreachable}", fix)
        for trial in trials
        if trial.unreachable
    ]
    # The trials do not leave this machine. The agent knows of the ways to the others.
    if CUT_OFF in agent_health or EFFECTS["forward"] in agent_health:
        text = "the agent reports that tasks' packets do not get to or from other machines"
        level = Level.PROBLEM if CUT_OFF in agent_health else Level.WARNING  # a blocked bridge may be unused
        findings.append(Finding("reach", level, text, "see the check programs"))
    return findings or [Finding("reach", Level.OK, f"this machine reached {_count(trials)}")]


def _count(trials: Sequence[Trial]) -> str:
    return f"{len(trials)} trial task{'s' * (len(trials) != 1)}"


def _log_of(program: str, work: Work) -> str:
    return f"see the log: {work.log.replace('PROGRAM', program)}"
