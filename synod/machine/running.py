"""Starts and restarts a machine's programs, and does periodic maintenance while they run."""

import time
from collections.abc import Callable, Sequence

from cluster.access.admission import GRANTED, grant_key
from journal.client import Journal
from journal.client.clock import journal_time
from journal.model.servers import Server
from journal.offers import Delete, Offer, Put
from journal.once import statuses
from journal.security.access import find_access
from journal.security.credentials import TRUSTED, Credentials
from journal.status import READY_LAG_SLOTS_MAX, NodeMember
from synod.local.api import health
from synod.local.processes import poll
from synod.machine import encryption, enrol, host, outdated, roster, turns
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.managers import SAY_S, TEND, Manager
from synod.machine.plan import NODE_PORT, PROBE_PORTS, SERVER, Machine, options_of
from synod.machine.voters import tolerance
lazy from journal.rpc.client.identity import refresh
lazy from journal.security.lifetime import RENEWED_AT

READY_S = 600.0
"""A new node may have much to copy."""
LOOK_S = 0.5
ASK_S = 5.0

Say = Callable[[str], None]


def is_set_up(folder: MachineFolder, machine: Machine) -> bool:
    """Whether all programs can start without the cluster's help."""
    has_node = machine.is_node_made or SERVER not in machine.roles
    has_identities = all(map(folder.has_identity, machine.programs))
    return bool(machine.roles) and has_node and has_identities and encryption.is_settled(folder, machine)


def start(folder: MachineFolder, manager: Manager) -> None:
    """Start the programs of a machine that is set up. It waits for nothing: the others may be down."""
    machine = folder.read()
    for program in machine.programs:
        manager.start(program, options_of(machine, program, str(folder.path)))
    manager.start(TEND, ["tend"])


def set_up(folder: MachineFolder, manager: Manager, say: Say) -> None:
    """Do what is left to do for the machine's roles, and wait until all its programs are ready."""
    machine = folder.read()
    if machine.is_node_made or not machine.is_founder:  # otherwise there is no cluster to ask yet
        machine = encryption.follow_cluster(folder, machine)
    if SERVER in machine.roles and not machine.is_node_made:
        machine = enrol.found(folder, machine, say) if machine.is_founder else enrol.add_node(folder)
    for program in machine.programs:
        if not folder.has_identity(program):
            enrol.admit(folder, machine, program)
        manager.start(program, options_of(machine, program, str(folder.path)))
        if program == "node":  # the others' identities may need it
            wait_ready(folder, manager, program, say)
    for program in machine.programs:
        if program != "node":
            wait_ready(folder, manager, program, say)
    members = look_after(folder)
    if SERVER in machine.roles:
        say(_tolerance(folder, members))
    manager.start(TEND, ["tend"])


def _tolerance(folder: MachineFolder, members: Sequence[NodeMember]) -> str:
    learners = {each.endpoint: each.node for each in members if not each.voter}
    access = find_access(folder.identity("operator"), "require")
    answers = statuses(list(learners), folder.read().cluster, ASK_S, access) if learners else {}
    down = [learners[endpoint] for endpoint, status in answers.items() if isinstance(status, str)]
    return tolerance(len(members) - len(learners), len(learners), down)


def explained(said: str, machine: Machine) -> str:
    """Return a program's complaint as it applies to a machine, whose node is added before it starts."""
    if "not a member" not in said:
        return said
    return (
        f"the other servers have not reached it at {machine.at(NODE_PORT)}. Open that port in the firewall."
        " If the address is wrong, run `synod machine leave`, and join again with --address"
    )


def wait_ready(folder: MachineFolder, manager: Manager, program: str, say: Say) -> None:
    await_probe(folder, manager, program, say)
    say(f"the {program} is ready")


def await_probe(folder: MachineFolder, manager: Manager, program: str, say: Say) -> None:
    """Wait until a program is ready, and speak only if that takes long."""
    endpoint, hint = folder.read().at(PROBE_PORTS[program]), f"See `{manager.log(program)}`, then try again."
    told_at = time.monotonic()

    def problem() -> str:
        nonlocal told_at
        said = health(endpoint, 5.0, folder.identity(program) / TRUSTED)
        if said == "ok" or said.startswith("degraded"):  # a listener's fault is not the machine's
            return ""
        said = explained(said, folder.read())
        if why := manager.failure(program):
            raise MachineError(f"the {program} did not start: {why}", hint)
        if time.monotonic() > told_at + SAY_S:
            told_at = time.monotonic()
            say(f"waiting for the {program}: {said}")
        return said or "no answer"

    if why := poll(problem, READY_S, LOOK_S):
        raise MachineError(f"the {program} is not ready after {READY_S:g} s: {why}", hint)


def look_after(folder: MachineFolder) -> tuple[NodeMember, ...]:
    """Note the members for the programs' next start, and return them. A server also sees to the voters."""
    machine = folder.read()

    async def look(journal: Journal) -> tuple[NodeMember, ...]:
        members = await journal.members()
        folder.set_endpoints(member.endpoint for member in members)
        if SERVER not in machine.roles:
            return members
        is_member = any(member.node == machine.node for member in members)
        known = (await roster.servers(journal)).get(machine.name)
        if is_member and (known is None or known.node != machine.node):
            server = Server(
                machine.node, machine.address, machine.backup_every_s, await journal_time(journal)
            )
            await roster.note(journal, machine.name, server)
        await encryption.publish(journal, machine)
        return await roster.settle_voters(journal)

    return roster.on_journal(folder, look)


def renew_operator(folder: MachineFolder) -> None:
    """Keep a server's operator valid, and have it follow a rotation of the CA: no process of its own does."""
    own = Credentials(folder.identity("operator"))
    refresh(own, folder.endpoints(), is_due=own.life.passed(time.time()) > RENEWED_AT[0])


def set_providers(folder: MachineFolder, manager: Manager, say: Say, providers: Sequence[str]) -> None:
    """Restart a server's scheduler with these providers. It may admit machines only while it has one."""
    before = folder.read()
    key, label = grant_key(before.name), f"providers of {before.name}"
    grant = Offer((Put(key, GRANTED) if providers else Delete(key),), label=label)
    roster.on_journal(folder, lambda journal: journal.offer(grant))
    machine = folder.write(before._replace(providers=tuple(providers)))
    manager.restart("scheduler", options_of(machine, "scheduler", str(folder.path)))
    wait_ready(folder, manager, "scheduler", say)


def _unwell_voters(folder: MachineFolder, machine: Machine) -> list[str]:
    """Return what is wrong with the other voters. It needs no leader: that may be what is wrong."""
    access = find_access(folder.identity("operator"), "require")
    known = statuses(folder.endpoints(), machine.cluster, ASK_S, access).values()
    said = [status for status in known if not isinstance(status, str)]
    if not said:
        return ["no node answers"]
    members = max(said, key=lambda status: status.applied).members
    others = {each.endpoint: each.node for each in members if each.voter and each.node != machine.node}
    answers = statuses(list(others), machine.cluster, ASK_S, access) if others else {}
    return [
        f"node {others[endpoint]}: {status if isinstance(status, str) else status.health}"
        for endpoint, status in answers.items()
        if isinstance(status, str)
        or not status.leader
        or status.lag > READY_LAG_SLOTS_MAX
        or status.is_stalled
    ]


def upgrade(folder: MachineFolder, manager: Manager, say: Say, *, force: bool) -> None:
    """Restart the programs from this installation, each when the one before it is ready."""
    machine = folder.read()
    if not force:
        outdated.require_tasks_outside_unit(folder.path / "agent")
        roster.on_journal(folder, outdated.require_current_programs)
    if SERVER not in machine.roles or force:
        _restart(folder, machine, manager, say)
        return
    _require_voters(folder, machine)  # the lock needs a majority, and would not say who is missing
    roster.on_journal(folder, outdated.require_current_workers)
    with roster.sync_journal(folder) as journal, turns.upgrading(journal, machine.name):
        _require_voters(folder, machine)
        _restart(folder, machine, manager, say)


def _require_voters(folder: MachineFolder, machine: Machine) -> None:
    if problems := _unwell_voters(folder, machine):
        hint = "Nothing was restarted. Bring it back or remove it first; --force goes on without it."
        raise MachineError(f"another server is not healthy ({'; '.join(problems)})", hint)


def _restart(folder: MachineFolder, machine: Machine, manager: Manager, say: Say) -> None:
    if "docker" not in machine.runtime:  # it may have been installed since
        machine = folder.write(machine._replace(runtime=host.runtime()))
    for program in machine.programs:
        manager.restart(program, options_of(machine, program, str(folder.path)))
        wait_ready(folder, manager, program, say)
    manager.start(TEND, ["tend"])
