"""Lists a cluster's machines and removes one: from the cluster, and by uninstalling on the machine."""

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

lazy import trio

from balancer.haproxy import Haproxy
from balancer.main import release
from cluster.feed import follow
from cluster.ops import machine_name, near
from cluster.state import InstanceView
from cluster.status.health import Health, State, instance_health, process_health
from journal.client import Journal
from journal.model.servers import SERVERS, Server
from journal.offers import Delete, Offer
from journal.once import statuses
from journal.paxos.changes import Remove
from journal.paxos.quorum import is_quorum
from journal.security.access import find_access
from journal.status import NodeMember, NodeStatus
from journal.util.files import exists
from journal.util.lazy import dataclass
from synod.admin.identities import identities, revoke
from synod.admin.members import ensure, settled, statuses_of
from synod.local.processes import Children
from synod.local.tasks import instance_of, stop_tasks
from synod.machine import disk, roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.host import DOCKER_SOCKET
from synod.machine.managers import TEND, Manager
from synod.machine.plan import EDGE, SERVER, WORKER, Machine
lazy from agent.dns.listening import remove_routes
lazy from agent.docker.api import DockerApi, DockerAway, DockerError
lazy from agent.docker.stopping import remove_all
lazy from agent.host.folder import FolderError, read_identity
lazy from agent.volumes.engine import EngineStore
lazy from agent.volumes.store import VolumeError

ASK_S = 5.0


@dataclass(slots=True)
class Known:
    """A machine, as the journal knows it."""

    name: str
    server: Server | None = None
    member: NodeMember | None = None
    instance: InstanceView | None = None
    is_edge: bool = False
    balancer: Health | None = None
    """None unless its balancer runs."""

    @property
    def roles(self) -> list[str]:
        has = {SERVER: self.server, WORKER: self.instance, EDGE: self.is_edge}
        return [role for role, it in has.items() if it]

    @property
    def address(self) -> str:
        return self.server.address if self.server else self.instance.record.address if self.instance else ""

    @property
    def agent_version(self) -> str:
        info = self.instance.record.version_info if self.instance else None
        return info.agent_version if info else ""

    def health(self, node: NodeStatus | str) -> tuple[str, list[str]]:
        """Return its state and the reasons. ``node``: a server's status, or why there is none."""
        agent = instance_health(self.instance) if self.instance else Health(State.ACTIVE)
        warning = self.instance.alive.record.warning if self.instance and self.instance.alive else ""
        is_down = {
            "node": self.server and (isinstance(node, str) or not node.leader),
            "agent": agent.state is State.AWAY,
            "balancer": self.is_edge and self.balancer is None,
        }
        complaints = {
            "node": "" if isinstance(node, str) or node.health == "ok" else node.health,
            "agent": "; ".join(filter(None, (agent.reason, warning))),
            "balancer": self.balancer.reason if self.balancer else "",
        }
        down = [program for program, is_so in is_down.items() if is_so]
        unwell = [program for program, reason in complaints.items() if reason and program not in down]
        not_ready = ["agent"] if agent.state is State.NOT_READY else []
        groups = {
            "down": down,
            State.NOT_READY: not_ready,
            State.DEGRADED: [program for program in unwell if program not in not_ready],
        }
        states = "; ".join(
            f"{state}: {', '.join(programs)}" for state, programs in groups.items() if programs
        )
        reasons = [f"{program}: {complaints[program]}" for program in unwell]
        return states or ("draining" if agent.state is State.DRAINING else "ok"), reasons


async def machines(journal: Journal) -> dict[str, Known]:
    """Return the machines by name. One is listed until the last of its identities is revoked."""
    members = {member.node: member for member in await journal.members()}
    valid = {each.who for each in await identities(journal) if not each.is_revoked}
    found = {
        name: Known(name, server, next((it for node, it in members.items() if node == server.node), None))
        for name, server in (await roster.servers(journal)).items()
    }
    async with follow(journal) as feed:
        state = feed.state
    for view in (view for cluster in state.clusters for view in state.instances(cluster)):
        if (name := machine_name(view)) and f"agent/{view.id}" in valid:
            found.setdefault(name, Known(name)).instance = view
    for role, _, name in (who.partition("/") for who in valid):
        if role == "balancer":
            known = found.setdefault(name, Known(name))
            known.is_edge = True
            known.balancer = process_health(state, name) if name in state.balancer_processes else None
    return dict(sorted(found.items()))


def find(known: dict[str, Known], name: str) -> Known:
    """Return the machine with this name, host name or address."""
    found = [
        it for it in known.values() if name and name in (it.name, it.name.rpartition("-")[0], it.address)
    ]
    if len(found) > 1:
        raise MachineError(f"{name} is ambiguous: name one of {', '.join(it.name for it in found)}")
    if not found:
        raise MachineError(f"there is no machine {name}{near(name, known)}", "See `synod machine list`.")
    return found[0]


async def check_removable(journal: Journal, known: Known) -> None:
    """Raise ``MachineError`` if the journal would refuse to remove a machine's node, as ``expel`` does it."""
    voters = {each.node: each for each in await journal.members() if each.voter}
    if known.member is None or voters.pop(known.member.node, None) is None:
        return
    if spare := await roster.ready_learners(journal):
        voters |= {spare[min(spare)].node: spare[min(spare)]}
    if not voters:
        hint = "Join another server first. `synod machine leave --force` there ends the cluster."
        raise MachineError(f"{known.name} is the last server", hint)
    answers = await statuses_of(journal, voters.values(), ASK_S)
    alive = {member.node for member, status in answers if not isinstance(status, str) and status.leader}
    if not is_quorum(alive, frozenset(voters)):
        down = ", ".join(f"node {node}" for node in sorted(voters.keys() - alive))
        hint = "Bring back or remove the servers that are down first, or join another."
        raise MachineError(f"without {known.name} the majority would be lost (down: {down})", hint)


def refusing(folder: MachineFolder, machine: Machine) -> list[str]:
    """Return the nodes that say that the identity of this machine's commands is revoked."""
    access = find_access(folder.speaker(machine), "require")
    answers = statuses(folder.endpoints(), machine.cluster, ASK_S, access)
    return [endpoint for endpoint, answer in answers.items() if _says_revoked(answer)]


def check_no_member(folder: MachineFolder, machine: Machine, endpoints: Sequence[str]) -> None:
    """Raise ``MachineError`` unless the node of a server whose operator is revoked was removed as well.

    ``endpoints`` are those of ``refusing``: a node that missed its own removal would call itself a member.
    """
    is_member = False
    for program in filter(folder.has_identity, machine.programs):
        access = find_access(folder.identity(program), "require")
        answers = statuses(endpoints, machine.cluster, ASK_S, access).values()
        if said := [each for each in answers if not isinstance(each, str)]:
            newest = max(said, key=lambda status: status.applied)
            is_member = any(each.node == machine.node for each in newest.members)
            break
        if program == "node":  # a removal revokes it
            is_member = not any(map(_says_revoked, answers))
    if is_member:
        raise MachineError(
            f"the operator of {machine.name} is revoked, so it cannot remove its node {machine.node}",
            f"Run `synod machine remove {machine.name}` on another server; --force leaves without that.",
        )


def _says_revoked(answer: NodeStatus | str) -> bool:
    return isinstance(answer, str) and "revoked" in answer


async def expel(journal: Journal, known: Known) -> None:
    """Remove a machine's node and its balancer's holds, and revoke its identities. Its instance is gone."""
    if known.member is not None:
        spare = await roster.ready_learners(journal)
        if known.member.voter and spare:
            await roster.give_vote(journal, spare[min(spare)])
        await ensure(journal, Remove(known.member.node))
        await settled(journal, Remove(known.member.node))
        await roster.settle_voters(journal)
    names = [f"agent/{known.instance.id}"] if known.instance else []
    if known.server:
        names += [f"node/{known.server.node}", f"scheduler/{known.name}", f"api/{known.name}"]
    for name in names:
        await revoke(journal, name, is_unlisted=True)
    if known.is_edge:
        await revoke(journal, f"balancer/{known.name}")
        await release(journal, known.name)
    if known.server:
        gone = Offer((Delete(SERVERS + known.name.encode()),), label=f"machine {known.name} leaves")
        # A machine that leaves by itself can do nothing after its revocation; one that is removed is listed
        # until the end, so that the command can be repeated.
        operator = f"operator/{known.name}"
        is_own = journal.credentials is not None and journal.credentials.identity.short == operator
        if not is_own:
            await revoke(journal, operator, is_unlisted=True)
        await journal.offer(gone)


def uninstall(folder: MachineFolder, manager: Manager) -> Path:
    """Stop all that runs here, and delete the keys and the journal. Return where the rest is kept."""
    machine = folder.read()
    for program in (TEND, *reversed(machine.programs)):
        manager.remove(program)
    if exists(folder.path / "balancer"):
        Haproxy(folder.path / "balancer").stop()
    engine = str(DOCKER_SOCKET) if "docker" in machine.runtime else ""
    stop_tasks([(folder.path / "agent", engine)], Children())
    if engine and (instance := instance_of(folder.path / "agent")):
        _remove_containers(instance, _cluster_of(folder))
    if WORKER in machine.roles:
        with suppress(OSError):  # they do no harm, and end with the next boot
            remove_routes()
    kept = folder.path / time.strftime("left-%Y%m%d-%H%M%S")
    kept.mkdir(mode=0o700, exist_ok=True)
    for name in ("agent", "backups"):
        with suppress(FileNotFoundError):
            (folder.path / name).rename(kept / name)
    node = folder.path / "node"
    if machine.node or machine.is_founder or not disk.journal_files(node):  # else the files are not ours
        disk.wipe(node)
    for name in ("balancer", "identity"):
        disk.wipe(folder.path / name)
    folder.short_marks.unlink(missing_ok=True)
    folder.file.unlink()
    return kept


def docker_volumes(folder: MachineFolder) -> list[str]:
    """Return the volumes of this machine's tasks that Docker has; none if it cannot be asked."""

    async def claimed() -> list[str]:
        async with DockerApi(DOCKER_SOCKET) as api:
            _, volumes = await EngineStore(api, _cluster_of(folder), "").survey()
        return sorted(name for name, volume in volumes.items() if volume.is_claimed)

    with suppress(DockerError, VolumeError):
        return trio.run(claimed) if "docker" in folder.read().runtime else []
    return []


def _cluster_of(folder: MachineFolder) -> str:
    """Return the ECS cluster of this machine's agent; "" if it has never run."""
    with suppress(FolderError):
        if identity := read_identity(folder.path / "agent"):
            return identity.cluster
    return ""


def _remove_containers(instance: str, cluster: str) -> None:
    try:
        remove_all(DOCKER_SOCKET, instance, cluster)
    except DockerAway:  # it may have been uninstalled
        pass
    except DockerError as error:
        hint = "Run `synod machine leave --force` when that is put right."
        raise MachineError(
            f"Docker did not remove the tasks' containers and networks: {error}", hint
        ) from None
