"""Enrolment of processes and people: join tokens, the first identities, and offline certificate issuance."""

import re
import shlex
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

from journal.client.join_tokens import new_token
from journal.errors import InvalidRequest
from journal.security.authority import Authority
from journal.security.credentials import UNLISTED, Credentials, CredentialsUnusable
from journal.security.grants import Grant
from journal.security.identity import Role, identity
from journal.security.keyring import OPERATOR as OPERATOR
from journal.security.keyring import Keyring
from journal.security.recovery import RecoveryKey
from journal.security.registrar import Registrar
from journal.security.tokens import JoinToken
from journal.security.vault import Vault
from journal.util.endpoints import host_of
from journal.util.transports import GRPCIO

IDENTITY = "identity"
"""The folder of a process's identity, within its own."""


class Start(NamedTuple):
    """How a process of a new cluster is started, on its machine."""

    what: str
    command: str


def keys_of(node: Path) -> Path | None:
    """Return a node's identity folder: in its data folder, beside it (``synod up``), or ``node`` itself."""
    places = (node / IDENTITY, node.parent / IDENTITY / node.name, node)
    return next((place for place in places if Keyring(place).is_there), None)


def issue(
    node_identity: Path,
    role: str,
    name: str,
    hosts: Iterable[str],
    folder: Path,
    life: timedelta,
    grant: Grant | None = None,
) -> Credentials:
    """Write an identity into ``folder`` by the keys on a node's disk; no node need run.

    Raises ``CredentialsUnusable``, ``IdentityInvalid``, ``InvalidRequest``.
    """
    registrar = Registrar(node_identity, life)
    who = identity(Credentials(node_identity).identity.cluster, role, name, grant)
    with suppress(CredentialsUnusable):
        held = Credentials(folder).identity
        if held.role is not who.role:
            raise InvalidRequest("--dir", f"{folder} holds the identity {held.short}: name another directory")
    registrar.write(who, hosts, folder)
    if who.role is not Role.NODE:
        (folder / UNLISTED).touch()
    return Credentials(folder)


def carry_over(
    registrar: Registrar, cluster: str, members: Mapping[int, str], folders: Mapping[int, Path]
) -> Path:
    """Give the nodes of a restored cluster identities, and the keys of the old one: so its secrets open.

    Return the folder of its operator's identity.
    """
    for node, folder in folders.items():
        registrar.write(identity(cluster, Role.NODE, str(node)), [host_of(members[node])], folder / IDENTITY)
    operator = folders[min(folders)] / IDENTITY / OPERATOR
    certificate = registrar.write(identity(cluster, Role.OPERATOR, "admin"), (), operator)
    Keyring(operator.parent).note_issued(certificate)
    return operator


def make_authority(
    cluster: str, node: int, host: str, home: Path, operator: str, operator_home: Path, life: timedelta
) -> Authority:
    """Make a new cluster's keys and its first node's identity in ``home``, and its first operator's."""
    person = identity(cluster, Role.OPERATOR, operator)
    authority = Authority.new(cluster)
    ring = Keyring(home)
    ring.add_authorities([authority.pack()])
    Vault.make(home)
    registrar = Registrar(home, life)
    ring.note_issued(registrar.write(person, (), operator_home))
    registrar.write(identity(cluster, Role.NODE, str(node)), [host], home)
    return authority


def first_recovery_key(home: Path) -> RecoveryKey:
    """Create the recovery key of a cluster whose CA is new in ``home``. Only its public half stays there."""
    key = RecoveryKey()
    Keyring(home).note_recovery_key(key.public_key)
    return key


def _folder_of(node: int, members: Mapping[int, str], first: int, first_folder: Path) -> Path:
    """Return the data directory to suggest for ``node``: the same path as that of node ``first``, unless that
    is named after its node, or ``node`` shares a host with another one."""
    hosts = [host_of(endpoint) for endpoint in members.values()]
    shares_host = hosts.count(host_of(members[node])) > 1
    if node == first or not (shares_host or re.search(rf"node\W?{first}$", first_folder.name)):
        return first_folder
    name, count = re.subn(rf"(?<!\d){first}$", str(node), first_folder.name)
    return first_folder.parent / (name if count else f"{name}-{node}")


def found(
    cluster: str,
    members: Mapping[int, str],
    node: int,
    folder: Path,
    agents: int,
    operator: str,
    life: timedelta,
    *,
    is_upgrade: bool = False,
    direct: Mapping[int, str] | None = None,
) -> Iterator[Start]:
    """Make the authority of a new cluster, and the identities of its first node and operator, in the folder
    of that node. Yield how each process is started, with its token.

    The tokens are kept on this disk, for their hour: until a majority runs there is no journal to keep them.
    ``is_upgrade``: the cluster runs already, plain. Only its nodes get tokens then: agents have their names.
    ``direct``: the nodes' direct ports, if the cluster is to run on grpcio.
    """
    home = folder / IDENTITY
    authority = make_authority(cluster, node, host_of(members[node]), home, operator, home / OPERATOR, life)
    ring = Keyring(home)

    def token(role: Role, name: str, hosts: Sequence[str] = ()) -> JoinToken:
        made, kept = new_token(role, name, hosts, authority.fingerprint)
        ring.keep_token(made.digest, kept)
        return made

    order = sorted(members, key=lambda number: number != node)  # the first node knows the tokens
    transport = ["--transport", GRPCIO] if direct else []
    joining = ["--join-endpoints", ",".join(direct[number] for number in order)] if direct else []
    told = ",".join(f"{number}={endpoint}" for number, endpoint in sorted(members.items()))
    for number, endpoint in sorted(members.items(), key=lambda member: (member[0] != node, member)):
        its_folder = str(_folder_of(number, members, node, folder))
        words = ["synod", "node", "--node", str(number), "--dir", its_folder, "--listen", endpoint]
        words += ["--cluster", cluster, "--members", told]
        words += ["--tls", "allow", "--roles", "warn"] if is_upgrade else ["--create"]
        words += [*transport, "--direct-listen", direct[number]] if direct else []
        if number != node:
            words += [*joining, "--join-token", str(token(Role.NODE, str(number), [host_of(endpoint)]))]
        yield Start(f"node {number}", shlex.join(words))
    if is_upgrade:
        return
    # The first node knows the tokens: it is asked first.
    endpoints = ",".join([members[node], *(members[each] for each in sorted(members) if each != node)])
    for _ in range(agents):
        yield Start(
            "agent",
            program_command(
                Role.AGENT, endpoints, token(Role.AGENT, uuid.uuid4().hex), [*transport, *joining]
            ),
        )
    for role in (Role.SCHEDULER, Role.API, Role.BALANCER):
        yield Start(role, program_command(role, endpoints, token(role, f"{role}-1"), [*transport, *joining]))


def program_command(role: str, endpoints: str, token: JoinToken, options: Sequence[str] = ()) -> str:
    """Return the command that starts a program other than a node for the first time."""
    folder = "--dir" if role in (Role.AGENT, Role.BALANCER) else "--identity"
    words = ["synod", role, "--endpoints", endpoints, folder, f"/var/lib/synod-{role}", *options]
    words += ["--confine"] if role == Role.AGENT else []
    return shlex.join([*words, "--join-token", str(token)])
