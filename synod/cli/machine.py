"""``synod machine``: a whole machine of a cluster, with one command for each step of its life."""

import contextlib
import io
import shlex
import time
from functools import partial
from pathlib import Path
from typing import Any

import click

from journal.client import Journal
from journal.errors import JournalError
from journal.security.identity import Role, identity
from journal.security.tokens import LIFE_S
from journal.util.endpoints import host_of
from journal.util.text import printable
from synod import __version__
from synod.admin.identities import revoke
from synod.admin.members import statuses_of
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse, unavailable, validating
from synod.cli.machine_restore import follow_restore, restore
from synod.cli.machine_setup import bring_up, changing, planned, prepared, restarts_agent, say
from synod.cli.machine_traits import trait_options, with_traits
from synod.cli.options import DIRECTORY, Duration, InSeconds, examples, machine_options, option, roles_option
from synod.cli.output import clock, emit, emit_table, warn
from synod.cli.providers import parse_providers
from synod.local.state import NoCluster
from synod.machine import backups, encryption, enrol, host, leaving, roster, running, sftp
from synod.machine.folder import HOW_TO_JOIN, MachineError, MachineFolder
from synod.machine.foreground import Foreground
from synod.machine.managers import Systemd
from synod.machine.plan import API_PORT, NODE_PORT, ROLES, SERVER, WORKER, Machine
from synod.machine.tokens import MACHINES_MAX
lazy from synod.cli.instance import instance


class _Group(click.Group):
    """Where there is no cluster, its commands do not advise `synod up`: that makes no machines."""

    def invoke(self, context: click.Context) -> object:
        try:
            return super().invoke(context)
        except NoCluster:
            hint = f"{HOW_TO_JOIN} From elsewhere, name the cluster with --endpoints and --identity."
            raise unavailable("this machine is not part of a cluster", hint) from None


@click.group(
    cls=_Group,
    epilog=examples(
        "sudo synod machine create                on the first machine; prints the next command",
        "sudo synod join synod-machine-…          on each other machine",
        "sudo synod machine list",
    ),
)
def machine() -> None:
    """Set up, upgrade and remove the machines of a cluster.

    A server runs a journal node, a scheduler and the API; a worker runs tasks; an edge runs a load balancer.
    A command that was interrupted can be run again.
    """


@machine.command(epilog=examples("sudo synod machine create", "sudo synod machine create --roles server"))
@option("--cluster", default="main", metavar="ID", help="Id of the new cluster.")
@machine_options
@trait_options
def create(cluster: str, roles: tuple[str, ...], address: str, foreground: bool, **traits: Any) -> None:
    """Create a secure cluster, with this machine as its first server.

    Installs and starts the programs as systemd units; without systemd it runs them in the foreground. Shows
    the recovery key, and prints the command that joins two more machines.
    """
    identity(cluster, Role.NODE, "1")  # raises for what is no id
    folder = MachineFolder()

    def plan() -> Machine:
        it = planned(folder, cluster, address, host.own_address, foreground)
        if it.roles and not it.is_founder:
            raise MachineError(
                f"this machine has joined cluster {cluster}", "Run `synod machine leave` first."
            )
        it, new = prepared(it, roles and (SERVER, *roles), list(ROLES))
        it = with_traits(it, traits).with_roles(*new)._replace(is_founder=True)
        return folder.write(it if it.is_node_made else encryption.of_new_cluster(it))

    restarts = restarts_agent(folder, traits)
    with changing(folder, plan) as manager:
        bring_up(folder, manager, restarts_agent=restarts, traits=traits)
        click.echo(f"API and console: https://{folder.read().at(API_PORT)}/console/")
        if len(folder.endpoints()) == 1:
            make = partial(enrol.create_machine_token, roles=list(ROLES), machines=2, life_s=LIFE_S)
            click.echo(f"On two more machines, until {clock(time.time() + LIFE_S, '%H:%M')}:")
            click.echo(f"  sudo synod join {roster.on_journal(folder, make)}")


@machine.command(
    epilog=examples(
        "synod machine token --machines 20                       workers",
        "synod machine token --roles server,worker,edge --machines 2",
    )
)
@target_options
@roles_option("Roles that it gives: server, worker, edge.  [default: worker]")
@option("--machines", type=click.IntRange(1, MACHINES_MAX), default=1, help="How often it gives each role.")
@option(
    "--minutes",
    type=Duration(0, 525_600, "minutes", min_open=True),
    default=60.0,
    help="How long it is valid.",
)
def token(target: Target, roles: tuple[str, ...], machines: int, minutes: float) -> None:
    """Print the command that joins more machines.

    Whoever has a token for a server can take over the cluster.
    """
    roles = roles or (WORKER,)
    make = partial(enrol.create_machine_token, roles=roles, machines=machines, life_s=minutes * 60)
    made = with_journal(target, make)
    command = f"sudo synod join {made}"
    emit(target.as_json, {"token": str(made), "roles": roles, "machines": machines}, command)
    if not target.as_json:
        say(f"gives {', '.join(roles)} to {machines}, until {clock(time.time() + minutes * 60)}")


@machine.command(epilog=examples("sudo synod machine start"))
def start() -> None:
    """Start this machine's programs.

    Without systemd, run it after a reboot: it stays in the foreground.
    """
    folder = MachineFolder()
    if not folder.read().roles:
        raise MachineError("this machine has not joined yet", "Run `synod join TOKEN` again.")
    with changing(folder, folder.read) as manager:
        if running.is_set_up(folder, folder.read()):
            running.start(folder, manager)
        else:
            bring_up(folder, manager)


@machine.command("list", epilog=examples("synod machine list --json | jq -r '.machines[].name'"))
@target_options
def list_(target: Target) -> None:
    """List the machines, with their roles and health."""

    async def ask(journal: Journal) -> list[dict[str, Any]]:
        known = await leaving.machines(journal)
        nodes = dict(await statuses_of(journal, [it.member for it in known.values() if it.member], 2.0))
        rows: list[dict[str, Any]] = []
        for it in known.values():
            health, reasons = it.health(nodes[it.member] if it.member else "not a member")
            node = it.member and f"{it.member.node} ({'voter' if it.member.voter else 'learner'})"
            facts = {"name": it.name, "address": it.address, "roles": it.roles, "node": node}
            rows.append({**facts, "agent": it.agent_version, "health": health, "reasons": reasons})
        return rows

    rows, columns = with_journal(target, ask), ("name", "address", "roles", "node", "health", "agent")
    shown = ({**row, "roles": ",".join(row["roles"])} for row in rows)
    cells = [[row[column] or "-" for column in columns] for row in shown]
    emit_table(target.as_json, {"machines": rows}, columns, cells)
    for row in () if target.as_json else rows:
        for reason in row["reasons"]:
            warn(printable(f"{row['name']}: {reason}"))


@machine.command(epilog=examples("synod machine remove db3", "synod machine remove 10.0.0.3 --force"))
@target_options
@click.argument("name")
@option("--force", is_flag=True, help="Stop its tasks without moving them first, and give up its volumes.")
def remove(target: Target, name: str, force: bool) -> None:
    """Take a machine out of the cluster, whether it runs or is lost.

    Moves its services' tasks, removes its node and revokes its identities. NAME is its name, host name or
    address. If it still runs, finish with `synod machine leave` there.
    """
    known = leaving.find(with_journal(target, leaving.machines), name)
    access = target.access()
    if access is not None and access.credentials.identity.short == f"operator/{known.name}":
        raise MachineError(f"{known.name} is this machine", "Run `synod machine leave`.")
    _remove(target, known, force)
    emit(target.as_json, {"removed": known.name}, f"{known.name} is removed, and its identities are revoked")


def _remove(target: Target, known: leaving.Known, force: bool) -> None:
    check = partial(leaving.check_removable, known=known)
    with_journal(target, check, forever=True)
    if known.instance is not None and known.instance.status != "INACTIVE":
        words = [known.instance.id, "--cluster-name", known.instance.cluster]
        words += ["--endpoints", ",".join(target.endpoints), "--timeout", str(target.timeout_s)]
        words += ["--identity", str(target.identity)] if target.identity else []
        is_drained = known.instance.connected and not force
        say(f"{'moving' if is_drained else 'giving up'} the tasks of {known.name}")
        with contextlib.redirect_stdout(io.StringIO()):
            if is_drained:
                instance.main(["drain", "--wait", *words], standalone_mode=False)
                with_journal(target, check, forever=True)  # that may have taken long, and can still be undone
            instance.main(["remove", *([] if is_drained else ["--force"]), *words], standalone_mode=False)
    with_journal(target, partial(leaving.expel, known=known), forever=True)


@machine.command(epilog=examples("sudo synod machine leave"))
@option("--force", is_flag=True, help="Do not tell the cluster: only stop and uninstall what is here.")
def leave(force: bool) -> None:
    """Take this machine out of its cluster, and stop its programs.

    A server removes itself, as `synod machine remove` does. Any other machine has no right to: remove it on a
    server first. Its keys and its copy of the journal are deleted; volumes, logs and backups are kept.
    """
    folder = MachineFolder()
    folder.read()
    with changing(folder, folder.read, stays=False) as manager:
        it = folder.read()
        if it.roles and not force:
            if refusing := leaving.refusing(folder, it):
                if SERVER in it.roles:
                    leaving.check_no_member(folder, it, refusing)
            elif SERVER in it.roles:
                _remove_self(folder, it)
            else:
                hint = (
                    f"Only a server may remove it. Run `sudo synod machine remove {it.name}` on one"
                    f" ({', '.join(map(host_of, folder.endpoints()))}), then this command"
                    " again. --force leaves without that."
                )
                raise MachineError(f"{it.name} is still part of cluster {it.cluster}", hint)
        volumes = leaving.docker_volumes(folder)
        kept = leaving.uninstall(folder, manager)
        for failure in manager.remove_users() if isinstance(manager, Systemd) else ():
            warn(failure)
    click.echo(f"{it.name} has left cluster {it.cluster}. Logs, backups and processes' volumes are in {kept}")
    if force:
        click.echo(f"The cluster was not told: run `sudo synod machine remove {it.name}` on a server.")
    if volumes:
        click.echo(f"These volumes stay in Docker, until `docker volume rm`: {', '.join(volumes)}")


def _remove_self(folder: MachineFolder, it: Machine) -> None:
    running.look_after(folder)
    others = tuple(each for each in folder.endpoints() if each != it.at(NODE_PORT)) or folder.endpoints()
    target = Target(others, it.history, roster.CALL_S, False, None, folder.identity("operator"), "require")
    if known := with_journal(target, leaving.machines).get(it.name):
        _remove(target, known, force=False)
    try:
        with_journal(target, partial(revoke, name=f"operator/{it.name}"))
    except JournalError, CommandFailed:  # the revocation may close the connection before the answer
        if not leaving.refusing(folder, it):
            raise


@machine.command(epilog=examples("sudo sh synod-1.1.0-x86_64-python3.15.run && sudo synod machine upgrade"))
@option(
    "--force",
    is_flag=True,
    help="Go on even if another server is unhealthy or being upgraded, or a process is too old.",
)
def upgrade(force: bool) -> None:
    """Restart this machine's programs with the installed version.

    Restarts one at a time, and returns when all are healthy: then go on to the next machine. Tasks and
    HAProxy keep running.
    """
    folder = MachineFolder()
    folder.read()
    with changing(folder, folder.read, stays=False) as manager:
        if isinstance(manager, Foreground) and manager.is_supervisor:
            raise MachineError("this machine is not running", "`synod machine start` starts the new version.")
        running.upgrade(folder, manager, say, force=force)
    click.echo(f"{folder.read().name} runs version {__version__}")


@machine.command(
    epilog=examples(
        "sudo synod machine provider '*=/usr/local/bin/start-vms'", "sudo synod machine provider --none"
    )
)
@click.argument("providers", nargs=-1, metavar="[POOL=PROGRAM]...")
@option("--none", "is_none", is_flag=True, help="Remove this server's providers.")
def provider(providers: tuple[str, ...], is_none: bool) -> None:
    """Name the programs that start and stop pools' machines.

    Replaces this server's providers, allows its scheduler to admit machines, and restarts that. POOL may be
    * for all other pools. Without arguments it prints the providers.
    """
    folder = _server()
    if providers and is_none:
        raise misuse("give either POOL=PROGRAM or --none")
    wanted = tuple(f"{pool}={shlex.join(words)}" for pool, words in parse_providers(providers).items())
    if providers or is_none:
        with changing(folder, folder.read, stays=False) as manager:
            if isinstance(manager, Foreground) and manager.is_supervisor:
                raise MachineError("this machine is not running", "Start it with `synod machine start`.")
            running.set_providers(folder, manager, say, wanted)
    click.echo("\n".join(folder.read().providers) or "this server has no provider")


def _server() -> MachineFolder:
    folder = MachineFolder()
    if SERVER not in folder.read().roles:
        raise MachineError("this machine is not a server")
    host.require_root()
    return folder


@machine.command(epilog=examples("sudo synod machine backup --copy-to sftp:nas:/backups --hours 1 --keep 48"))
@option(
    "--copy-to",
    metavar="sftp:HOST:DIR",
    help="Copy this and later backups to a machine that is not a server; 'off' ends that.",
)
@option("--to", "place", type=DIRECTORY, help="Directory for this and later backups.")
@option("--hours", "every_s", type=InSeconds(0.1, 8760, "hours"), help="Time between backups.  [at first: 6]")
@option("--keep", type=click.IntRange(1), help="Number of backups to keep.  [at first: 4]")
@option("--keys", "keys_dir", type=DIRECTORY, help="Directory for an unencrypted copy of the cluster's keys.")
def backup(
    copy_to: str | None, place: Path | None, every_s: float | None, keep: int | None, keys_dir: Path | None
) -> None:
    """Take a backup on this server now.

    The options also apply to its scheduled backups. Each backup carries the cluster's keys, encrypted to the
    recovery key.
    """
    folder = _server()
    with folder.locked():
        it = folder.read()
        if copy_to is not None:
            it = it._replace(copy_to=_checked_copy_place(folder, copy_to))
        if keys_dir is not None:
            backups.check_keys_place(folder, keys_dir)
            it = it._replace(keys_dir=str(keys_dir.absolute()))
        if place is not None:
            it = it._replace(backup_dir=str(place.absolute()))
        backups.check_apart(folder, it)
        if place is not None:
            place.mkdir(mode=0o700, parents=True, exist_ok=True)
        if keys_dir is not None:  # before it is kept for every later backup
            backups.copy_keys(folder, keys_dir)
        folder.write(
            it._replace(backup_every_s=every_s or it.backup_every_s, backups_kept=keep or it.backups_kept)
        )
        click.echo(f"saved and verified {backups.back_up(folder)}")
    if it.copy_to:
        say(f"copied it to {it.copy_to}")


def _checked_copy_place(folder: MachineFolder, text: str) -> str:
    """Return the value of ``--copy-to`` as the machine stores it."""
    if text == "off":
        return ""
    with validating("--copy-to"):
        place = sftp.parse_place(text)
    members = roster.on_journal(folder, Journal.members)
    backups.check_elsewhere(place, [member.endpoint for member in members])
    return text


machine.add_command(restore)


@machine.command(epilog=examples("sudo synod machine tend"))
def tend() -> None:
    """Do this machine's upkeep, as it does by itself every minute.

    Notes the journal's current members, and follows a restore. A server also promotes learners, renews its
    operator's certificate and takes a backup if one is due.
    """
    folder = MachineFolder()
    it = folder.read()
    host.require_root()
    follow_restore(folder)
    running.look_after(folder)
    if SERVER in it.roles:
        running.renew_operator(folder)
        if backups.is_due(folder, it) or backups.has_old_keys(folder, it):
            click.echo(f"saved and verified {backups.back_up(folder)}")
