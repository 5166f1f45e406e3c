"""The part of ``synod doctor`` that needs a running cluster: this machine's programs, and trial tasks."""

import os
from dataclasses import replace
from pathlib import Path

import trio

from agent.host.folder import FolderError, Identity, read_identity
from cluster.containers.runtimes import PROCESS, runtimes_of
from cluster.containers.sandbox import UNAVAILABLE
from cluster.feed import share
from cluster.records.names import DNS_ATTRIBUTE, DnsMode
from journal.client import Journal
from journal.errors import JournalError, PermissionDenied
from synod.cli.common import DEFAULT_TIMEOUT_S, find_target, machine_here, with_journal
from synod.cli.failures import CommandFailed
from synod.doctor.facts import Work
from synod.doctor.trials import run_trials
from synod.local import LocalCluster
from synod.local.programs import view_programs
from synod.machine.plan import SERVER
from synod.machine.probes import view_machine

TRIALS_S_MAX = 240.0
NEEDS_OPERATOR = "only an operator may start tasks", "give an operator's identity with --identity"


def work_of(folder: Path, identity: Path | None) -> Work | None:
    """Ask the programs of this machine, or of the local cluster in ``folder``; None if that is stopped."""
    if here := machine_here(folder):
        if os.geteuid():
            return Work(programs=(), log="", untried=("that needs root", "run this as root"))
        has_systemd = here.read().has_systemd
        log = "journalctl -u synod-PROGRAM" if has_systemd else str(here.path / "logs/PROGRAM.log")
        views = view_machine(here, DEFAULT_TIMEOUT_S, with_node=True)
        agents, may_start = (
            {"agent": here.path / "agent"},
            identity is not None or SERVER in here.read().roles,
        )
    else:
        cluster = LocalCluster.load(folder)
        if not cluster.running():
            return None
        views, log = view_programs(cluster, DEFAULT_TIMEOUT_S), str(cluster.log("PROGRAM"))
        agents, may_start = {f"agent-{it}": cluster.agent_folder(it) for it in cluster.agents}, True
    ready = (view.name for view in views if view.health == "ok" or view.health.startswith("degraded"))
    agent = next((name for name in ready if name in agents), "")
    work = Work(programs=tuple((view.name, view.health) for view in views), log=log, agent=agent)
    if not agent:
        return work
    if not may_start:
        return replace(work, untried=NEEDS_OPERATOR)
    try:
        if (known := read_identity(agents[agent])) is None:
            raise FolderError(f"{agents[agent]} is not an agent's directory")
        target = find_target(None, folder, None, DEFAULT_TIMEOUT_S, False, identity)
        return with_journal(target, lambda journal: _tried(journal, work, known), forever=True)
    except PermissionDenied:
        return replace(work, untried=NEEDS_OPERATOR)
    except JournalError as error:
        return replace(work, journal_error=str(error))
    except (CommandFailed, FolderError) as error:
        return replace(work, untried=(str(error), "see `synod status`"))


async def _tried(journal: Journal, work: Work, agent: Identity) -> Work:
    with trio.move_on_after(TRIALS_S_MAX):
        async with share(journal, lazy=True) as feed:
            instance = feed.state.instance(agent.cluster, agent.instance)
            if instance is None:
                return replace(work, untried=("its instance is not registered", "see `synod instance list`"))
            attributes = instance.attributes
            has_sandbox = os.geteuid() == 0 and PROCESS in runtimes_of(attributes)  # else none is expected
            no_sandbox = attributes.get(f"{UNAVAILABLE}.{PROCESS}", attributes.get(UNAVAILABLE, ""))
            return replace(
                work,
                trials=tuple(await run_trials(journal, feed, instance, Path(agent.engine))),
                serves_dns=attributes.get(DNS_ATTRIBUTE) == DnsMode.ON,
                no_sandbox=no_sandbox if has_sandbox else "",
            )
    return replace(work, journal_error=f"the journal did not answer within {TRIALS_S_MAX:g} s")
