"""Setup shared by ``synod machine create``, ``synod join`` and the like: roles, address, process manager."""

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import click

from balancer.haproxy import HaproxyError, find_haproxy
from journal.rpc.client.identity import JOINED
from journal.security.credentials import Credentials
from journal.security.identity import Role
from journal.security.tokens import TokenInvalid
from journal.util.files import exists
from journal.util.transports import GRPCIO, TRANSPORT_VARIABLE
from synod.cli.failures import misuse, validating
from synod.cli.joining import check_token, join
from synod.cli.machine_traits import Traits, given_in, with_traits
from synod.cli.output import warn
from synod.cli.systemd import machine_units
from synod.local.processes import interrupt_on_sigterm
from synod.machine import disk, encryption, enrol, host, roster, running
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.foreground import SYNOD, Foreground
from synod.machine.managers import Manager, Systemd
from synod.machine.plan import EDGE, ROLES, SERVER, WORKER, Machine, options_of
from synod.machine.tokens import parse_machine_token


def say(text: str) -> None:
    with contextlib.suppress(OSError):  # a supervisor outlives its terminal
        click.echo(text, err=True)


@contextlib.contextmanager
def changing(folder: MachineFolder, plan: Callable[[], Machine], *, stays: bool = True) -> Iterator[Manager]:
    """Lock the machine for a change, and yield its manager. ``plan`` returns the machine, under that lock.

    Without systemd and without a supervisor this process then becomes that, if it ``stays``.
    """
    host.require_root()
    if os.environ.get(TRANSPORT_VARIABLE, "").lower() == GRPCIO:
        say(f"warning: a machine's programs ignore {TRANSPORT_VARIABLE}, and use the built-in transport")
    with contextlib.ExitStack() as stack:
        with folder.locked():
            if plan().has_systemd:
                yield Systemd(folder, machine_units, say)
                return
            interrupt_on_sigterm()
            manager = stack.enter_context(contextlib.closing(Foreground(folder)))
            yield manager
        if manager.is_supervisor and stays:
            say("Running in the foreground. Ctrl-C stops it; `synod machine start` starts it again.")
            with contextlib.suppress(KeyboardInterrupt):
                manager.supervise(say)


def planned(
    folder: MachineFolder, cluster: str, address: str, find_address: Callable[[], str], foreground: bool
) -> Machine:
    """Return this machine as it is written down, or a new one. One that has no role yet may still change."""
    before = folder.read() if exists(folder.file) else None
    if before is None:  # setting up replaces these, and leaving deletes them
        for name in ("node", "identity"):
            if disk.entries(folder.path / name):
                hint = "Put that file back, or move the directory away: it may hold a journal or its keys."
                raise MachineError(f"{folder.path / name} is not empty, and {folder.file} is missing", hint)
    if before is not None and before.roles:
        if before.cluster != cluster:
            hint = "Run `synod machine leave` first."
            raise MachineError(f"this machine is part of cluster {before.cluster}, not {cluster}", hint)
        if address not in ("", before.address):
            hint = "To change it, run `synod machine leave` and join again."
            raise MachineError(f"this machine joined with the address {before.address}, not {address}", hint)
        return before
    try:
        address = str(ip_address(address)) if address else find_address()
    except ValueError:
        raise misuse(f"--address {address!r} is not an IP address") from None
    if ip_address(address).is_unspecified or ip_address(address).is_multicast:
        raise misuse(f"--address {address} is not the address of one machine")
    machine = host.describe(cluster, address, host.has_systemd() and not foreground)
    if before is not None and before.cluster == cluster:  # the cluster may know its name already
        return machine._replace(name=before.name, instance=before.instance)
    return machine


def prepared(machine: Machine, asked: Sequence[str], offered: Sequence[str]) -> tuple[Machine, list[str]]:
    """Return the machine and the roles that it lacks, once it is known that their programs can run here."""
    new = [role for role in asked or offered if role not in machine.roles]
    if not asked and machine.roles:  # a command that is repeated completes what it began
        new = [role for role in new if role in machine.wanted]
    if EDGE in new:
        try:
            find_haproxy()
        except HaproxyError as error:
            if asked or new == [EDGE]:
                raise MachineError(f"the role edge needs HAProxy: {error}") from None
            warn(f"this machine will be no edge: {error}. Then repeat this command with --roles edge")
            new.remove(EDGE)
    if WORKER in new:
        host.require_network_tools()
        machine = machine._replace(runtime=host.runtime())
        if "docker" not in machine.runtime:
            warn(f"there is no Docker at {host.DOCKER_SOCKET}: this worker runs processes, and no images")
    if new == [EDGE] and WORKER not in machine.roles:
        warn(
            "an edge without the role worker cannot reach tasks in network mode awsvpc,"
            " or on workers with --wireguard always"
        )
    host.require_ports(machine, [program for role in new for program in ROLES[role]])
    return machine._replace(wanted=tuple(dict.fromkeys((*machine.roles, *new)))), new


def placed(machine: Machine, placement: Sequence[str]) -> Machine:
    """Return a machine whose agent is to get these options, if any are given."""
    if placement and WORKER in machine.roles and tuple(placement) != machine.placement:
        joined = " ".join(machine.placement) or "neither --cluster-name nor --pool"
        hint = "To change that, run `synod machine leave` and join again."
        raise MachineError(f"this machine became a worker with {joined}", hint)
    if placement and WORKER not in machine.wanted:
        raise misuse("--cluster-name and --pool are for the role worker")
    return machine._replace(placement=tuple(placement) or machine.placement)


def join_machine(
    text: str,
    roles: Sequence[str],
    address: str,
    foreground: bool,
    placement: Sequence[str] = (),
    traits: Traits | None = None,
) -> None:
    """``synod join`` with a machine's token."""
    with validating(only=TokenInvalid):
        token = parse_machine_token(text)
    if more := [role for role in roles if role not in token.roles]:
        raise misuse(f"--roles {more[0]}: this token gives only {', '.join(token.roles)}")
    folder = MachineFolder()

    def plan() -> Machine:
        machine = planned(
            folder, token.cluster, address, lambda: host.address_towards(token.endpoints[0]), foreground
        )
        if machine.roles:
            enrol.require_same_cluster(folder, machine, token)
        else:
            host.require_reachable(machine.address, token.endpoints[0])
        machine, new = prepared(machine, roles, token.roles)
        machine = with_traits(placed(machine, placement), traits or {})
        if not machine.roles:
            folder.set_endpoints(token.endpoints)
        folder.write(machine)
        for role in new:
            machine = enrol.redeem(folder, machine, token, role)
        return machine

    _join(folder, plan, traits or {})


def join_worker(
    token: str,
    endpoints: Sequence[str],
    address: str,
    foreground: bool,
    placement: Sequence[str],
    traits: Traits,
) -> None:
    """``synod join`` with the agent's token that a provider is given.

    The token fixes the instance's id and does not name the cluster, so the identity is fetched first.
    """
    folder = MachineFolder()
    own, staged = folder.identity("agent"), folder.path / "joining"

    def plan() -> Machine:
        if exists(folder.file) and (machine := folder.read()).roles:
            if (instance := _joined_by(token, own)) is None or instance != machine.instance:
                hint = "Run `synod machine leave` first."
                raise MachineError(f"this machine is part of cluster {machine.cluster} already", hint)
            return folder.write(with_traits(placed(machine, placement), traits))
        if _joined_by(token, own):  # the command was interrupted
            own.rename(staged)
        join(token, Role.AGENT, staged, endpoints)
        who = Credentials(staged).identity
        machine = planned(
            folder, who.cluster, address, lambda: host.address_towards(endpoints[0]), foreground
        )
        host.require_reachable(machine.address, endpoints[0])
        name = f"{machine.name.rpartition('-')[0]}-{who.name[:4]}"
        machine, _new = prepared(machine._replace(name=name, instance=who.name), [WORKER], [WORKER])
        folder.set_endpoints(endpoints)
        machine = folder.write(with_traits(placed(machine, placement), traits))
        staged.rename(own)
        return folder.write(enrol.with_mark_at(folder, machine, endpoints, own).with_roles(WORKER))

    _join(folder, plan, traits)


def _joined_by(token: str, identity: Path) -> str | None:
    """Return the name of the identity in a directory, if this token gave it."""
    with contextlib.suppress(FileNotFoundError):
        if (identity / JOINED).read_text().strip() == check_token(token, Role.AGENT).digest:
            return Credentials(identity).identity.name
    return None


def _join(folder: MachineFolder, plan: Callable[[], Machine], traits: Traits) -> None:
    restarts = restarts_agent(folder, traits)
    with changing(folder, plan) as manager:
        bring_up(folder, manager, restarts_agent=restarts, traits=traits)
        if isinstance(manager, Foreground) and manager.is_supervisor:
            # Tasks can read this process's arguments, and the token may admit further machines.
            os.execv(SYNOD[0], [*SYNOD, "machine", "start"])


def restarts_agent(folder: MachineFolder, traits: Traits) -> bool:
    """Whether a command gives traits to a machine that is a worker already, so that its agent may run."""
    return bool(given_in(traits)) and os.access(folder.file, os.R_OK) and WORKER in folder.read().roles


def bring_up(
    folder: MachineFolder, manager: Manager, *, restarts_agent: bool = False, traits: Traits | None = None
) -> None:
    """Start what the machine's roles need. A server's ``--wireguard`` in ``traits`` becomes its cluster's.

    A new worker cannot lower that: it may have the option only because it lacks WireGuard.
    """
    is_established = encryption.has_worked(folder)
    if restarts_agent and folder.has_identity("agent"):
        manager.restart("agent", options_of(folder.read(), "agent", str(folder.path)))
    running.set_up(folder, manager, say)
    it = folder.read()
    is_choosing = SERVER in it.roles and "wireguard" in given_in(traits or {})
    may_choose = is_established or WORKER not in it.roles or it.wireguard == encryption.ALWAYS
    if is_choosing and may_choose and roster.on_journal(folder, partial(encryption.change, machine=it)):
        say(f"machines that join cluster {it.cluster} now get --wireguard {it.wireguard}")
    click.echo(f"{it.name} at {it.address} is part of cluster {it.cluster}: {', '.join(it.roles)}")
