"""Sets up a machine's identities and its node: as the first of a cluster, or with a join token."""

import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from journal.client import Journal
from journal.client.clock import journal_time
from journal.client.join_tokens import signing_fingerprint
from journal.errors import InvalidRequest, PermissionDenied, Unavailable
from journal.model.servers import Server
from journal.model.witness import mark_of
from journal.once import statuses
from journal.paxos.changes import AddLearner
from journal.program.options import membership_of
from journal.rpc.client.identity import join
from journal.security.access import find_access
from journal.security.authority import LIFE
from journal.security.credentials import TRUSTED, CredentialsUnusable
from journal.security.identity import Role
from journal.security.records import Token
from journal.security.tokens import SECRET_BYTES
from journal.storage.identity import open_folder
from journal.types import NodeId
from synod.admin.enrolment import first_recovery_key, make_authority
from synod.admin.identities import create_token, keep_tokens
from synod.admin.members import LOOK_INTERVAL_S, ensure, is_refusal, settled
from synod.admin.recovery import notice
from synod.machine import disk, marks, roster
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import NODE_PORT, SERVER, Machine
from synod.machine.tokens import ADMITS, MachineToken

ASK_S = 5.0
NEW_TOKEN = "Get a new token with `synod machine token` on a server."


async def create_machine_token(
    journal: Journal, roles: Sequence[str], machines: int, life_s: float
) -> MachineToken:
    """Create a token that gives each of ``roles`` to so many machines."""
    status = await journal.status()
    endpoints = tuple(member.endpoint for member in await journal.members())
    fingerprint, secret = await signing_fingerprint(journal), os.urandom(SECRET_BYTES)
    token = MachineToken(status.cluster, endpoints, tuple(roles), machines, fingerprint, secret)
    until = int(await journal_time(journal) + life_s)
    kept = {
        each.digest: Token(each.role, "", (), until) for role in roles for each in token.join_tokens(role)
    }
    await keep_tokens(journal, kept, f"a token for {machines} machines: {', '.join(roles)}")
    return token


def found(folder: MachineFolder, machine: Machine, say: Callable[[str], None]) -> Machine:
    """Make a new cluster's CA, recovery key and node. Nothing has run, so a half-made one is discarded."""
    for path in (folder.identity("node"), folder.identity("operator")):
        shutil.rmtree(path, ignore_errors=True)
    home, operator = folder.identity("node"), folder.identity("operator")
    make_authority(machine.cluster, 1, machine.address, home, machine.name, operator, LIFE)
    say(notice(first_recovery_key(home)))  # before the node exists, or an interruption could lose it unseen
    folder.set_endpoints([machine.at(NODE_PORT)])
    return _make_node(folder, machine._replace(node=1), {1: machine.at(NODE_PORT)}, joins=False)


def require_same_cluster(folder: MachineFolder, machine: Machine, token: MachineToken) -> None:
    """Refuse the token of another cluster with the same id: most are called ``main``."""
    file = folder.speaker(machine) / TRUSTED
    try:
        trusted = x509.load_pem_x509_certificates(file.read_bytes())
    except ValueError:
        raise CredentialsUnusable(f"{file} is damaged") from None
    if token.fingerprint not in {each.fingerprint(hashes.SHA256()).hex() for each in trusted}:
        raise MachineError(
            f"this machine is part of cluster {machine.cluster}, but the token is of another with that id",
            "Run `synod machine leave` first. If the CA was rotated since, get a new token instead.",
        )


def redeem(folder: MachineFolder, machine: Machine, token: MachineToken, role: str) -> Machine:
    """Get the identity that a token gives a role, and note the role."""
    program = "operator" if role == SERVER else str(ADMITS[role])
    refusal = ""
    for each in () if folder.has_identity(program) else token.join_tokens(role):
        try:
            join(folder.identity(program), each, token.endpoints, name=_name(machine, program))
            break
        except (PermissionDenied, InvalidRequest) as error:
            refusal = str(error).partition(". ")[0].partition("; ")[0]
            if "was used already" not in refusal:
                break
            refusal = f"it has admitted all the {role}s that it is for ({token.machines})"
    if not folder.has_identity(program):
        raise MachineError(f"the token was refused: {refusal}", NEW_TOKEN)
    if not machine.roles:
        machine = with_mark_at(folder, machine, token.endpoints, folder.identity(program))
    return folder.write(machine.with_roles(role))


def with_mark_at(
    folder: MachineFolder, machine: Machine, endpoints: Sequence[str], identity: Path
) -> Machine:
    """Return ``machine`` with the mark of the history that has just admitted it."""
    answers = statuses(endpoints, machine.cluster, ASK_S, find_access(identity, "require")).values()
    histories = [(mark_of(each.history), each.revision) for each in answers if not isinstance(each, str)]
    if not histories:
        raise MachineError(f"no node of cluster {machine.cluster} answers", "Run this command again.")
    return marks.with_mark(folder, machine, *max(histories))


def admit(folder: MachineFolder, machine: Machine, program: str) -> None:
    """Give a program of a server its identity, by the server's operator."""
    make = partial(create_token, role=Role(program), name=_name(machine, program), hosts=[machine.address])
    join(folder.identity(program), roster.on_journal(folder, make), folder.endpoints())


def add_node(folder: MachineFolder) -> Machine:
    """Make this server's node a learner, and create its identity and its directory."""
    node = folder.path / "node"
    disk.require_there(node)
    if not folder.read().node and disk.journal_files(node):
        raise MachineError(f"{node} is not empty", "Move its files away: they may be a journal.")
    machine, others = roster.on_journal(folder, partial(_add_learner, folder))
    admit(folder, machine, "node")
    folder.set_endpoints([*others.values(), machine.at(NODE_PORT)])
    return _make_node(folder, machine, others, joins=True)


async def _add_learner(folder: MachineFolder, journal: Journal) -> tuple[Machine, dict[int, str]]:
    """Return the machine with its node's number, and the other members."""
    machine, used = folder.read(), 0
    endpoint, deadline = machine.at(NODE_PORT), trio.current_time() + roster.CALL_S
    while True:
        members = await journal.members()
        here = next((member.node for member in members if member.endpoint == endpoint), None)
        if here == machine.node:
            await roster.note(
                journal,
                machine.name,
                Server(here, machine.address, machine.backup_every_s, await journal_time(journal)),
            )
            return machine, {each.node: each.endpoint for each in members if each.node != here}
        if here is not None:
            hint = "If this machine replaces it, run `synod machine remove` for it on a server first."
            raise MachineError(f"node {here} of the cluster has this machine's address, {endpoint}", hint)
        # Noted first: after an interruption only this tells our learner from a lost node at the same address.
        machine = folder.write(machine._replace(node=max(used, *(each.node for each in members)) + 1))
        change = AddLearner(NodeId(machine.node), endpoint)
        try:
            await ensure(journal, change)
            await settled(journal, change)
        except InvalidRequest as error:
            if "never given again" not in str(error) and "is a member already" not in str(error):
                raise
            used = machine.node
        except Unavailable as error:  # a refusal means that another server's change is under way
            if not is_refusal(error) or trio.current_time() > deadline:
                raise
            await trio.sleep(LOOK_INTERVAL_S)


def _make_node(
    folder: MachineFolder, machine: Machine, members: Mapping[int, str], *, joins: bool
) -> Machine:
    """Create the node's directory, so that the node never needs ``--create`` or ``--join``."""

    async def make() -> None:
        node, first = NodeId(machine.node), membership_of(members)
        storage = await open_folder(
            folder.path / "node",
            cluster=machine.cluster,
            node=node,
            create=True,
            first=first,
            joins=joins,
            mark=machine.mark,
        )
        storage.close()

    disk.require_there(folder.path / "node")
    disk.delete(disk.journal_files(folder.path / "node"))  # of an interrupted attempt: no node has run on it
    trio.run(make)
    return folder.write(machine._replace(is_node_made=True))


def _name(machine: Machine, program: str) -> str:
    return {"node": str(machine.node), "agent": machine.instance}.get(program, machine.name)
