"""The node process: opens the data directory, starts the node, transport and server, and handles signals.

Expected faults (another node's directory, a port in use, a failed disk) produce one log line and an exit
code, never a traceback:

====  =======================================================================
code  meaning
====  =======================================================================
0     stopped by SIGTERM or SIGINT
1     invalid options, address or data directory: correct them and try again
3     the disk failed, or a record is damaged
-7    (SIGBUS) the disk could not be read where LevelDB maps a table into memory
====  =======================================================================
"""

import faulthandler
import logging
import os
import random
import signal
import sys
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from journal.collector import calm_the_collector
from journal.errors import (
    DataFolderError,
    DataLost,
    DiskFull,
    Disowned,
    EntryUnreadable,
    FolderDamaged,
    RecordDamaged,
    StorageError,
    StorageFailed,
)
from journal.http import Door, HttpServer, listeners
from journal.limits import Limits
from journal.node import Node
from journal.node.disk.reclaim import make_room_to_install
from journal.paxos.membership import Membership
from journal.program import logs
from journal.program.compiled import check_compiled
from journal.program.escrow import escrow_keys
from journal.program.issued import record_issued
from journal.program.node_tls import find_identity, keep_valid, keeper_of, life_of
from journal.program.options import NodeOptions as NodeOptions
from journal.program.options import membership_of
from journal.program.process import free_cycles, reuse_large_buffers
from journal.program.reader_backups import record_reader_backups
from journal.program.rejoin import (
    OtherNodes,
    finish,
    is_under_way,
    rejoin,
    request_promotion,
    wait_for_quorum,
)
from journal.program.rejoin_plan import VOTER, Plan
from journal.program.retired import sweep_retired
from journal.repair.rebuild import check_space, is_key_space_damage, mark, needs_rebuild, rebuild
from journal.rpc import bridge
from journal.rpc.driver import HostClock, HostDriver
from journal.rpc.etcd.gateway import Etcd
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.guard import Guard
from journal.rpc.server.server import ListenFailed, Server
from journal.security.access import IDENTITY_VARIABLE, Access
from journal.security.audit import AUDIT_LOG_PATH, Audit
from journal.security.credentials import CredentialsUnusable
from journal.snapshots.origin import read_origin
from journal.storage import Storage
from journal.storage.ballast import Ballast
from journal.storage.identity import Identity, identity_write, is_blank, open_folder, read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import TRANSFER
from journal.storage.relocation import read_relocation
from journal.storage.sizing import manifest_bytes_max, scaled_limits
from journal.types import NodeId
from journal.util.open_files import raise_limit
from journal.util.transports import chosen_transport
lazy from journal.program.node_metrics import handler_of

EXIT_STOPPED = 0
EXIT_REFUSED = 1
EXIT_STORAGE = 3

REBUILDS_MAX = 3
"""Limit on successive key-space rebuilds. Recurring damage points to a faulty disk or faulty memory."""

REJOINS_MAX = 3
"""Limit on successive automatic rejoins."""
DISOWNED_POLL_S = 0.5
LEADERLESS_POLL_S = 5.0
MANIFEST_LOOK_S = 10.0
NO_SPACE_RETRY_S = 0.5
NO_SPACE_BACKOFF = 1.25
NO_SPACE_LOG_S = 60.0

THREAD_SWITCH_S = 0.0005
"""GIL switch interval. The disk thread needs the GIL twice per batch, and Python's default of 5 ms would
delay a busy leader's writes by that much."""

REJOIN = (
    "check the disk before you start node {node} again. If the same error recurs, its data is lost, and with"
    " it its vote: `synod member remove {node}`, then add a node with a new number and an empty directory"
    " (docs/guides/members.md)"
)

ROLES_WARN = "--roles warn lets every identity do everything: omit it once no node logs roles.would_refuse"

UNREADABLE = (
    "nothing of the entry was folded, and nothing is lost: start the version of this program that folded it"
    " elsewhere; where none did, keep the data directories and report it"
)


def run(options: NodeOptions) -> int:
    """Run a node until it is signalled to stop; return the exit code. Call it in the main thread."""
    try:
        logs.configure(level=options.log_level, form=options.log_format)
    except ValueError as error:
        logging.error("%s", error)
        return EXIT_REFUSED
    if sys.__stderr__ is not None:
        # A read error in a table that LevelDB has memory-mapped raises SIGBUS; at least print a traceback.
        faulthandler.enable(sys.__stderr__, all_threads=False)
    log = logs.get_logger(node=options.node)
    raise_limit(log)
    # Route the log records of gRPC and asyncio into the structured log.
    forward = _Forward(log)
    logging.getLogger().addHandler(forward)
    try:
        return bridge.run_guest(run_node, options)
    finally:
        logging.getLogger().removeHandler(forward)


def _refusal(error: Exception, options: NodeOptions) -> str:
    """Return why a node does not start. Its command line does not show an identity that it inherited."""
    named = os.environ.get(IDENTITY_VARIABLE)
    if isinstance(error, CredentialsUnusable) and named and options.identity == Path(named):
        return f"{error}; {IDENTITY_VARIABLE} names that directory: unset it, or give the node's --identity"
    return str(error)


async def run_node(options: NodeOptions) -> int:
    """Run a node inside ``bridge.run_guest``; return the exit code."""
    log = logs.get_logger(node=options.node)
    try:
        check_compiled()
        options.config()
        options.exposure().check()
        options.exposure().keep_shared()
        await _run_and_wait_for_space(options, log)
    except (ValueError, DataFolderError, ListenFailed, Disowned, CredentialsUnusable) as error:
        log.error("node.refused", reason=_refusal(error, options))
        return EXIT_REFUSED
    except EntryUnreadable as error:
        log.error("node.entry_unreadable", reason=str(error), advice=UNREADABLE)
        return EXIT_STORAGE
    except StorageError as error:
        log.error("node.storage_failed", reason=str(error), advice=REJOIN.format(node=options.node))
        return EXIT_STORAGE
    log.info("node.stopped")
    return EXIT_STOPPED


async def _run_and_wait_for_space(options: NodeOptions, log: FilteringBoundLogger) -> None:
    """Run a node. If a write finds the disk full, restart it as soon as its directory can be opened."""
    logged_at, waited_s = -inf, 0.0
    while True:
        started_at = trio.current_time()
        try:
            await _run_and_rejoin(options, log)
            return
        except _Reopen:
            continue
        except DiskFull as full:
            if trio.current_time() >= logged_at + NO_SPACE_LOG_S:
                logged_at = trio.current_time()
                log.error("disk.no_space", reason=str(full), action="the node restarts by itself")
        if trio.current_time() - started_at > NO_SPACE_LOG_S:
            waited_s = 0.0
        # Each attempt on a completely full disk uses up some of the reserved space, so back off.
        due_s = waited_s * NO_SPACE_BACKOFF
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            while True:
                with trio.move_on_after(NO_SPACE_RETRY_S):
                    await anext(signals)
                    return
                waited_s += NO_SPACE_RETRY_S
                if waited_s >= due_s or Ballast(options.dir).is_probe_free():
                    break


async def _run_and_rejoin(options: NodeOptions, log: FilteringBoundLogger) -> None:
    """Run a node. If its data is lost and ``rejoin`` is configured, rejoin the cluster and run again."""
    for rejoins in count():
        try:
            if options.rejoin and is_under_way(options.dir) and not await _rejoin(options, "", log):
                return
            await _run_and_rebuild(options, log)
            return
        except (DataLost, FolderDamaged, RecordDamaged, Disowned) as lost:
            # Damage to the key space gets here only if rebuilding it has failed.
            is_disk_bad = isinstance(lost, RecordDamaged) and is_key_space_damage(lost)
            if not options.rejoin or is_disk_bad or rejoins == REJOINS_MAX:
                raise
            if not await _rejoin(options, str(lost), log):
                return


async def _rejoin(options: NodeOptions, reason: str, log: FilteringBoundLogger) -> bool:
    """Rejoin under a new id and create the new data directory. Return False if a signal interrupted it."""
    config, contacts = options.config(), options.contacts()
    plan = Plan(NodeId(options.node), config.endpoint, reason=reason)
    others = OtherNodes(list(contacts.values()), config.cluster, options.access(config.node))
    done = await rejoin(plan, options.dir, others, log)
    if done is None:
        return False
    assert done.number is not None
    storage = await open_folder(
        options.dir,
        cluster=config.cluster,
        node=done.number,
        create=True,
        first=membership_of(contacts),
        joins=True,
        stands_for=done.node,
        to_vote=done.voted,
    )
    storage.close()
    finish(options.dir)
    return True


async def _run_and_rebuild(options: NodeOptions, log: FilteringBoundLogger) -> None:
    """Run a node. If its key space is damaged, rebuild that from the log and run again."""
    for rebuilds in count():
        try:
            await _run_node(options, log)
            return
        except RecordDamaged as damage:
            if rebuilds == REBUILDS_MAX:
                raise
            await _mark_damage(options, damage, log)


async def _open(options: NodeOptions) -> LevelDBStorage:
    return await open_folder(
        options.dir,
        cluster=options.cluster,
        node=NodeId(options.node),
        create=options.create or options.join,
        first=options.membership(),
        joins=options.join,
        stands_for=NodeId(options.node) if options.rejoin else None,
    )


async def _fetch_mark(storage: Storage, identity: Identity, options: NodeOptions) -> Identity:
    """Fetch the cluster's restore id (``mark``) for a joining node, at each start until it has data."""
    if not identity.joined or identity.mark or not is_blank(storage):
        return identity
    others = OtherNodes(list(options.contacts().values()), options.cluster, options.access(identity.node))
    identity = replace(identity, mark=await others.mark())
    if identity.mark:
        await storage.write([identity_write(identity)], sync=True)
    return identity


async def _mark_damage(options: NodeOptions, damage: RecordDamaged, log: FilteringBoundLogger) -> None:
    """Flag the key space for a rebuild at the next run. Re-raises ``damage`` if other data is damaged."""
    if not is_key_space_damage(damage):
        raise damage
    storage = await _open(replace(options, create=False, join=False))
    try:
        if needs_rebuild(storage):
            raise damage  # the rebuild itself hit the damage
        log.error("space.damaged", reason=str(damage), action="it is rebuilt from the log")
        await mark(storage)
    finally:
        storage.close()


async def _rebuild(storage: Storage, limits: Limits, log: FilteringBoundLogger) -> None:
    """Rebuild the key space from the log if it is marked for that. Raises ``RecordDamaged``."""
    if needs_rebuild(storage):
        folded, folded_before = await rebuild(storage, limits)
        rest = "" if folded == folded_before else "learned from the peers"
        log.warning("space.rebuilt", slot=folded, stood_at=folded_before, rest=rest)
    if storage.get(TRANSFER) is None:  # otherwise a snapshot may have partly replaced the key space
        check_space(storage)


async def _run_node(options: NodeOptions, log: FilteringBoundLogger) -> None:
    config = options.config()
    storage = await _open(options)
    try:
        unsafe = options.exposure().record()
        if options.roles == "warn":
            unsafe.append(ROLES_WARN)
        for setting in unsafe:
            log.warning("node.unsafe", reason=setting)
        identity = read_identity(storage, str(options.dir))
        assert identity is not None
        identity = await _fetch_mark(storage, identity, options)
        if identity.node != config.node:  # it rejoined
            log = logs.get_logger(node=identity.node, place=config.node)
            config = replace(config, node=identity.node, paxos=replace(config.paxos, node=identity.node))
        limits = scaled_limits(config.limits, storage.capacity_bytes())
        config = replace(config, limits=limits, relocation=read_relocation(options.dir), mark=identity.mark)
        membership = _first_membership(identity, options, log)
        await _rebuild(storage, config.limits, log)
        await make_room_to_install(storage, storage, config.limits)
        config = replace(config, endpoint=membership.endpoints().get(config.node, config.endpoint))
        access = options.access(config.node)
        transport = GrpcTransport(
            cluster=config.cluster,
            node=config.node,
            window_slots_max=config.limits.window_slots_max,
            queue_bytes_max=config.limits.peer_queue_bytes_max,
            log=log,
            access=access,
            mark=identity.mark,
            implementation=chosen_transport(options.transport),
        )
        node = Node(
            config,
            storage=storage,
            transport=transport,
            clock=HostClock(),
            rng=random.Random(),
            log=log,
            membership=membership,
            incarnation=identity.incarnation,
            links=transport.links,
            disk=storage,
            certificate=partial(life_of, access),
            driver=HostDriver(bridge.host().loop),
        )
        transport.identify(node)
        origin = read_origin(options.dir)
        is_shared = options.exposure().stays_shared()
        server = Server(
            node,
            transport,
            listen=options.listen,
            log=log,
            limits=options.edge_limits,
            direct_listen=options.direct_listen,
            access=access,
            vault=find_identity(options.identity, options.dir),
            certificate_life=options.certificate_life,
            restored_from=origin.cluster if origin else "",
            serves_all_users=is_shared,
        )
        server.unsafe += unsafe
        audit = Audit(options.audit_log or options.dir / AUDIT_LOG_PATH)
        Guard(server.edge, options.policy, audit, is_strict=options.roles == "enforce")
        tasks = [server.add_dialect(Etcd(server.edge))]
        if options.http_listen:
            tasks.append(await _open_monitoring(node, options.http_listen, access, log, is_shared=is_shared))
        others = OtherNodes(list(options.contacts().values()), config.cluster, access)
        if options.rejoin == VOTER and identity.to_vote:
            tasks.append(partial(request_promotion, node, others, log))
        is_replaceable = trio.Event()
        if options.rejoin:
            tasks.append(partial(_stop_when_replaceable, node, others, log, is_replaceable))
        tasks.append(partial(_log_why_leaderless, node, log))
        if access is not None:
            tasks.append(keeper_of(node, access, options.certificate_life, log).run)
            tasks.append(partial(keep_valid, access.credentials, options.certificate_life, log))
            tasks.append(partial(record_issued, node, access, origin, log))
            tasks.append(partial(escrow_keys, node, access, log))
            tasks.append(partial(record_reader_backups, server.edge, access, log))
            tasks.append(partial(sweep_retired, node, access, log))
        calm_the_collector()
        reuse_large_buffers()
        tasks.append(free_cycles)
        sys.setswitchinterval(THREAD_SWITCH_S)
        must_reopen, stop_requested = trio.Event(), trio.Event()
        tasks.append(partial(_stop_to_shorten_manifest, node, server, storage, log, must_reopen))
        try:
            await run_served(node, server, log, tasks, stop_requested)
        except DiskFull:
            if not stop_requested.is_set():  # otherwise the next start folds the unstored slots again
                raise
        except (FolderDamaged, RecordDamaged) as damage:
            if not stop_requested.is_set():
                raise
            raise StorageFailed(str(damage)) from damage  # so that the callers do not repair and restart it
        if stop_requested.is_set():
            return
        if must_reopen.is_set():
            raise _Reopen
        if is_replaceable.is_set():
            raise Disowned(node.disowned)
    finally:
        storage.close()


class _Reopen(Exception):
    """The node has stopped only to reopen its database."""


async def _stop_to_shorten_manifest(
    node: Node, server: Server, storage: LevelDBStorage, log: FilteringBoundLogger, must_reopen: trio.Event
) -> None:
    """Restart the node when LevelDB's manifest is too large. It grows until the database is reopened."""
    at_start = await storage.aside(storage.manifest_bytes)
    jitter = random.uniform(0.5, 1.0)  # all nodes write the same data, and must not restart together
    limit = at_start + jitter * manifest_bytes_max(storage.capacity_bytes())
    while (size := await storage.aside(storage.manifest_bytes)) <= limit:  # noqa: ASYNC110  # it is a file
        await trio.sleep(MANIFEST_LOOK_S)
    log.info("storage.reopening", manifest_bytes=size)
    must_reopen.set()
    await _stop_gracefully(node, server)


async def _stop_gracefully(node: Node, server: Server) -> None:
    await bridge.host().run(server.prepare_to_stop)
    node.stop()


async def _log_why_leaderless(node: Node, log: FilteringBoundLogger) -> None:
    """Log once why the node has no leader, if that lasts longer than an election."""
    logged = previous = ""
    while True:
        await trio.sleep(LEADERLESS_POLL_S)
        reason = next((alarm.text for alarm in node.alarms() if alarm.name == "no_leader"), "")
        if reason and reason == previous and reason != logged:
            log.warning("node.waits", reason=reason)
            logged = reason
        elif not reason and logged:
            log.info("node.waits_no_more")
            logged = ""
        previous = reason


async def _stop_when_replaceable(
    node: Node, others: OtherNodes, log: FilteringBoundLogger, is_replaceable: trio.Event
) -> None:
    """Stop a node whose data is stale or replaced, so that it rejoins, once its peers have a quorum."""
    while not node.disowned:  # noqa: ASYNC110  # there is no trio event for it, and it is not urgent
        await trio.sleep(DISOWNED_POLL_S)
    await wait_for_quorum(others, log)
    is_replaceable.set()
    node.stop()


def _first_membership(identity: Identity, options: NodeOptions, log: FilteringBoundLogger) -> Membership:
    """Return the initial membership, as recorded when the data directory was created.

    Current options do not change it, because it governs the first slots. For a node that joined later it is
    only a contact list, so newer addresses are used.
    """
    configured, first = options.membership(), identity.first
    if identity.joined and (identity.stands_for or options.node not in options.members):
        return membership_of(options.contacts()) or _known(first, options)
    if first is None:  # an older directory, which does not record it
        return _known(configured, options)
    if configured is not None and configured != first:
        log.warning(
            "node.members_ignored",
            reason="the data directory keeps the first members, and the journal every change since",
            first=",".join(f"{member.node}={member.endpoint}" for member in first.voters),
        )
    return first


def _known(first: Membership | None, options: NodeOptions) -> Membership:
    if first is None:
        raise ValueError(f"{options.dir} does not record the initial members: specify them again")
    return first


async def _open_monitoring(
    node: Node, listen: str, access: Access | None, log: FilteringBoundLogger, *, is_shared: bool
) -> Callable[[], Awaitable[None]]:
    """Open the HTTP monitoring listener; return the task that serves it. Raises ``ListenFailed``."""
    try:
        sockets = await listeners(listen)
    except (ValueError, OSError) as error:
        raise ListenFailed(f"cannot listen on {listen} for HTTP: {error}") from None
    log.info("http.listening", listen=listen)
    door = Door(access, serves_strangers=is_shared)
    return partial(HttpServer(handler_of(node, access), log, door=door).serve, sockets)


async def run_served(
    node: Node,
    server: Server,
    log: FilteringBoundLogger,
    beside: Iterable[Callable[[], Awaitable[None]]],
    stop_requested: trio.Event,
) -> None:
    """Run a node and its server until the node stops, along with the background tasks in ``beside``.

    Raises ``ListenFailed`` or ``StorageError``.
    """
    side = bridge.host()
    failure: ListenFailed | StorageError | None = None
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:

            async def stop_on_signal() -> None:
                async for number in signals:
                    log.info("node.signal", signal=signal.Signals(number).name)
                    stop_requested.set()
                    await _stop_gracefully(node, server)

            nursery.start_soon(stop_on_signal)
            for task in beside:
                nursery.start_soon(task)
            try:
                await side.run(server.start)
                await node.run()
            except (ListenFailed, StorageError) as error:
                failure = error
            finally:
                with trio.CancelScope(shield=True):
                    await side.run(server.aclose)
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class _Forward(logging.Handler):
    """Passes records of the standard library's logging on to the structured log."""

    def __init__(self, log: FilteringBoundLogger) -> None:
        super().__init__(logging.WARNING)
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        write = self._log.error if record.levelno >= logging.ERROR else self._log.warning
        write("library", logger=record.name, message=record.getMessage(), exc_info=record.exc_info)
