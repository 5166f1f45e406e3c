"""``synod machine restore``, and the part of ``synod machine tend`` that follows a restore."""

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import click

from cluster.records import UnknownTasks
from journal.model.witness import describe_mark, mark_of
from journal.security.keyring import Keyring
from journal.status import NodeStatus
from journal.util.endpoints import endpoint_of, is_endpoint
from journal.util.files import exists
from synod.admin.backup_keys import read_backup_keys
from synod.cli.failures import misuse
from synod.cli.machine_setup import bring_up, changing, planned, prepared, say
from synod.cli.options import DIRECTORY, FILE, examples, machine_options, option, unknown_tasks_option
from synod.cli.recovery_key import recovered_keys, recovery_key_option
from synod.cli.restore_options import lock_ttl_option, require_clock
from synod.machine import backups, encryption, host, restoring, running
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.managers import Manager
from synod.machine.plan import NODE_PORT, ROLES, SERVER, Machine, options_of
from synod.machine.restoring import Backup


@click.command(
    epilog=examples(
        "sudo synod machine restore db1-3f2a-20260301T020000Z.synod     on one server",
        "sudo synod machine restore                                     then on each other",
        "sudo synod machine restore FILE --recovery-key -               on a new machine",
    )
)
@click.argument("file", type=FILE, required=False)
@recovery_key_option
@option("--keys", "keys_dir", type=DIRECTORY, help="Instead of that: the copy of `machine backup --keys`.")
@unknown_tasks_option("What to do with tasks that were started after the backup.")
@option("--server", default="", metavar="IP", help="Where the cluster was restored, if that address is new.")
@option(
    "--force",
    is_flag=True,
    help="Go on although an old node still runs, and may have newer data, or the clock is behind the backup.",
)
@lock_ttl_option
@machine_options
def restore(
    file: Path | None,
    key_file: str,
    keys_dir: Path | None,
    unknown_tasks: str,
    server: str,
    force: bool,
    lock_ttl_s: float | None,
    roles: tuple[str, ...],
    address: str,
    foreground: bool,
) -> None:
    """Bring back a lost journal, or follow a restored one.

    With FILE the journal starts again from that backup, on this machine alone, and later writes are lost.
    Without FILE this machine goes over to the running cluster, and a server's node joins it as a new member.
    All processes keep their identities. --recovery-key, --roles, --address and --foreground are for a new
    machine.
    """
    host.require_root()
    folder, more = MachineFolder(), [endpoint_of(server, NODE_PORT)] if server else []
    if not all(map(is_endpoint, more)):
        raise misuse(f"--server {server!r} is not an address")
    if file is None:
        has_settings = unknown_tasks != "keep" or lock_ttl_s is not None
        if key_file or keys_dir or roles or address or foreground or has_settings:
            raise misuse("only --server and --force can be used without FILE")
        folder.read()
        with changing(folder, folder.read) as manager:
            _go_over(folder, manager, more, force)
            _finish(folder, manager)
        return
    if not exists(file):
        newest = backups.newest_in(file.parent)
        raise MachineError(f"there is no file {file}", f"The newest beside it is {newest}" if newest else "")
    backup = restoring.read_backup(file)
    if not force:
        require_clock(backup.header, "--force")
    if key_file and keys_dir:
        raise misuse("give either --recovery-key or --keys")
    with ExitStack() as stack:
        decrypted = stack.enter_context(ExitStack())
        if key_file:
            keys_dir = decrypted.enter_context(recovered_keys(key_file, read_backup_keys(file).envelopes))
        plan = partial(_plan, folder, backup, keys_dir, roles, address, foreground)
        manager = stack.enter_context(changing(folder, plan))
        is_half_done = not force and restoring.is_half_done(folder, backup)
        nodes = restoring.answering(folder, [*backup.endpoints, *more], keys_dir)
        _require_gone(folder.read(), nodes, force=force, is_half_done=is_half_done)
        if is_half_done:
            say(f"continuing the interrupted restore of {file}")
        else:
            keys = keys_dir or folder.identity("node")
            unknown = UnknownTasks(unknown_tasks.upper())
            reached = max((each.revision for each in nodes), default=0)
            beginning = restoring.restore_node(folder, manager, backup, keys, unknown, lock_ttl_s, reached)
            say(f"restored revision {backup.header.revision} from {file}")
            if beginning.pause_s:
                say(beginning.describe_pause())
        decrypted.close()  # in the foreground, this command runs on
        manager.start("node", options_of(folder.read(), "node", str(folder.path)))
        running.await_probe(folder, manager, "node", say)
        _finish(folder, manager)
        say("Run `synod machine restore` on each other server. Workers and edges follow by themselves.")
        if keys_dir is not None:
            say("For machines that are gone, and what was on them, see docs/guides/backup-and-recovery.md.")
        if (it := folder.read()).at(NODE_PORT) not in backup.endpoints:
            say(f"This address may be new to them: then run it with `--server {it.address}` on all.")
        if keys_dir is not None and not it.copy_to:
            say("Its backups stay on this machine until you run `synod machine backup --copy-to …`.")


def _plan(
    folder: MachineFolder,
    backup: Backup,
    keys_dir: Path | None,
    roles: Sequence[str],
    address: str,
    foreground: bool,
) -> Machine:
    """Return the machine on which to restore: a server of the backup's cluster, or a new one."""
    cluster, it = backup.header.cluster, folder.read() if exists(folder.file) else None
    if keys_dir is not None and not Keyring(keys_dir).is_there:
        hint = "Expected the directory of `synod machine backup --keys`, or a server's identity/node."
        raise MachineError(f"{keys_dir} holds no keys of a cluster", hint)
    if it is not None and it.roles:
        if it.cluster != cluster:
            raise MachineError(f"{backup.file} is a backup of {cluster}, not of {it.cluster}")
        if SERVER not in it.roles:
            raise MachineError("this machine is not a server", "Restore on a server, or on a new machine.")
        return planned(folder, cluster, address, host.own_address, foreground)
    if keys_dir is None:
        hint = "A new machine needs --recovery-key, or for an older backup the copy of the keys: --keys DIR."
        raise MachineError("this machine is not part of a cluster", hint)
    it = planned(folder, cluster, address, host.own_address, foreground)
    it, _new = prepared(it, roles and (SERVER, *roles), list(ROLES))
    encryption.require_fit_for_backup(it, backup.file)
    folder.write(it)
    folder.set_endpoints([it.at(NODE_PORT)])
    return it


def _require_gone(it: Machine, nodes: Sequence[NodeStatus], *, force: bool, is_half_done: bool) -> None:
    """Refuse to begin a history beside another one that can be seen from here."""
    if is_half_done:  # only a later restore overrules it
        nodes = [each for each in nodes if mark_of(each.history) > it.mark]
    if leading := next((each for each in nodes if each.leader), None):
        hint = "Without FILE a server rejoins it. To replace it by the backup, stop its nodes first."
        raise MachineError(f"cluster {it.cluster} has a leader, node {leading.leader}", hint)
    if nodes and not force:
        hint = "Its data may be newer: docs/guides/backup-and-recovery.md. --force restores the file anyway."
        raise MachineError(f"node {nodes[0].node} still runs, at revision {nodes[0].revision}", hint)


def _go_over(folder: MachineFolder, manager: Manager, more: Sequence[str], force: bool) -> None:
    it = folder.read()
    leading = restoring.choose(it, restoring.answering(folder, more), force=force)
    if leading is None:
        hint = "If it was restored at a new address, name that with --server."
        if SERVER in it.roles:
            newest = "".join(f" The newest here is {each}" for each in backups.saved(folder, it)[-1:])
            hint += f" If a majority of its disks is lost, name a backup, on one server only.{newest}"
        raise MachineError(f"no node of cluster {it.cluster} that has a leader answers", hint)
    if mark_of(leading.history) != it.mark:
        restoring.follow(folder, manager, leading)
    folder.set_endpoints(member.endpoint for member in leading.members)
    if SERVER in it.roles:
        restoring.rejoin(folder, manager)


def _finish(folder: MachineFolder, manager: Manager) -> None:
    if folder.read().restoring:
        restoring.restart_clients(folder, manager, folder.read())
    bring_up(folder, manager)
    folder.write(folder.read()._replace(restoring=""))


def follow_restore(folder: MachineFolder) -> None:
    """Go over to a restored history, if one has taken the place of this machine's."""
    it = folder.read()
    leading = restoring.choose(it, restoring.answering(folder))
    if leading is None or mark_of(leading.history) == it.mark:
        return
    with changing(folder, folder.read, stays=False) as manager:
        if folder.read() != it:  # another command came first
            return
        restoring.follow(folder, manager, leading)
    say(f"{it.name} now follows {describe_mark(folder.read().mark)}")
    if SERVER in it.roles:
        say("Its old journal is set aside. Run `synod machine restore` here to give it a node again.")
