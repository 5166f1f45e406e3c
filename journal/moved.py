"""Aliases for released modules that have moved, and for their renamed classes, functions and constants.

An old path gives the same module object as the new one.

The table is here because every package may import ``journal``; it holds only names. Type checkers do not run
import hooks, so ``setup.py`` installs a stub for each old path.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType

_MOVED_INTO = {
    "api.core": "calls live queues settings",
    "api.ecs": "present_services",
    "cluster.access": "admission policy revoked roles upgrades",
    "cluster.autoscaling": "alarms composites scaling",
    "cluster.batch": "jobs sharing submission",
    "cluster.containers": "confinement docker_options images runtimes sandbox",
    "cluster.deployments": "fallback outcomes projects revisions rollback service_warnings",
    "cluster.fit": "demands feasible strategies",
    "cluster.network": "aliases group_rules memberships names reach targets",
    "cluster.pools": "fargate growth new_machines providers provisioning",
    "cluster.records": "transitions",
    "cluster.reports": "invalid metrics sql",
    "cluster.secrets": "task_keys",
    "cluster.status": "health lifecycle processes progress",
    "cluster.storage": "handover image_volumes log_homes mesos_paths volumes",
    "cluster.syntax": "dns_names index_sets networks",
    "journal.client": "replica",
    "journal.model": "clocks heartbeats retention witness workload",
    "journal.storage": "checksum",
    "journal.util": "endpoints files lazy open_files text",
}
"""By present package, the modules that were released directly under its top-level package."""

_RENAMED_MODULES = {
    "journal.client": "gather=get_batching keeper=cert_renewal reach=reachability",
    "journal.node": (
        "backlog=fold.backlog commands=requests.commands floor=requests.floor folding=fold.folding"
        " forwarding=requests.forwarding full_disks=disk.full_disks history=fold.compaction"
        " identities=membership.incarnations leader_calls=requests.leader_calls lease_clock=lease.clock"
        " leases=lease.keeper members=membership.manager on_trio=trio_driver"
        " pending_change=membership.pending_change reclaim=disk.reclaim recovery=disk.recovery"
        " renewals=lease.renewals repeats=requests.duplicates resting=disk.resting retention=fold.retention"
        " room=disk.capacity snapshots=disk.snapshots standing=membership.leader_state tails=fold.tails"
        " turns=loop unreached=membership.connectivity upkeep=disk.maintenance watches=fold.watches"
        " writer=disk.writer"
    ),
    "journal.program": "families=metric_families secure=node_tls watched=monitoring",
    "journal.recipes": "alike=decorators meetings=barriers places=waiting_lines",
    "journal.repair": "care=disk_repair",
    "journal.rpc.client": "ask=blocking line=blocking sealed_line=blocking secure=http2_connection",
    "journal.rpc.http2": "conversation=streams packing=compression seal=tls sealed=tls_transport tunnel=tls",
    "journal.rpc.peers": "pulse=pings",
    "journal.rpc.server": "direct_port=dispatch door=listener strangers=unauthenticated",
    "journal.security": "life=lifetime",
    "journal.space": "ground=view looked=range_set stretch=slot_index",
    "journal.storage": "course=positions",
}
"""By released package, its renamed modules as old=new, both relative to the package."""

_RENAMED_NAMES = {
    "journal.client.cert_renewal": (
        "LOOK_S_MAX=POLL_S_MAX LOOKS_A_LIFE=POLLS_PER_LIFETIME QUIET_LOOK_S=QUIET_POLL_S"
        " LOOKS_PER_S=POLLS_PER_S SOON_S=INITIAL_DELAY_S Keeper=CertificateRenewer"
    ),
    "journal.client.facade": "either=blocking_or_async",
    "journal.client.get_batching": "Gather=GetBatcher",
    "journal.client.leases": (
        "KEEP_ALIVES_PER_TERM=KEEP_ALIVES_PER_TTL HOME_PATIENCE=FOLLOWER_TIMEOUT_SHARE"
        " CANCELLING=CANCELLING_LEASES"
    ),
    "journal.client.members": "FIRST_LOOK_S=FIRST_POLL_S LOOKS_PER_S=POLLS_PER_S is_made=is_change_applied",
    "journal.client.reachability": (
        "LOOK_S=POLL_S SILENCE_S=PROBE_AFTER_IDLE_S PATIENCE_S=PROBE_TIMEOUT_S Reach=ReachabilityMonitor"
    ),
    "journal.client.router": "StaleAnswer=StaleResponse NoAnswer=AttemptTimeout ANOTHER_NODE=FAILOVER_ERRORS",
    "journal.client.vault": "where_keys_are=call_node_with_keys",
    "journal.fleet": "TERMS_PER_S=CLIENTS_PER_TTL_S TERM_S_DEFAULT=TTL_S_DEFAULT TERM_SLACK=TTL_SLACK",
    "journal.http.server": "GOODBYE_S=CLOSE_TIMEOUT_S",
    "journal.intake.arrivals": "JUDGED_OFFERS=AUTHORIZE_STEP_OFFERS Judge=Authorizer",
    "journal.intake.entry_check": "Checked=EntryValidator",
    "journal.intake.pace": (
        "COMPANY_WAIT_S=DELAY_PER_CALL_S COMPANY_WAIT_S_MAX=DELAY_S_MAX COMPANY_MIN=CONCURRENCY_MIN"
        " COMPANY_KEPT=CONCURRENCY_DECAY Pace=BatchingPolicy"
    ),
    "journal.model.retention": "SET_IT=SET_COMMAND in_force=effective_retention",
    "journal.node.disk.capacity": (
        "KEPT_PART=KEPT_FRACTION PATIENCE_S=RETRYABLE_FOR_S Survey=DiskUsage Room=DiskSpace"
    ),
    "journal.node.disk.full_disks": (
        "RESTS_BELOW=REST_BELOW_FRACTION RESTS_UNTIL=RESUME_AT_FRACTION LAST_PART=EMERGENCY_FRACTION"
    ),
    "journal.node.disk.maintenance": "Upkeep=Maintenance",
    "journal.node.disk.recovery": "Start=RecoveredState",
    "journal.node.disk.resting": "Resting=RestPolicy",
    "journal.node.fold.compaction": "History=AutoCompactor",
    "journal.node.fold.folding": "WOKEN=WAKEUPS_PER_OFFER STEPS_PART=STEPS_DIVISOR",
    "journal.node.fold.retention": "Ages=RevisionAges",
    "journal.node.inbox": "QUIET_ANSWERS_MAX=DEFERRED_REPLIES_MAX ASIDE_MESSAGES=DISPATCHED_MESSAGES",
    "journal.node.lease.clock": "LOOKS_MIN=CHECKS_MIN LeaseTerm=LeaseRecord",
    "journal.node.lease.renewals": "GATHER_S=BATCH_INTERVAL_S ELECTION_S=LEADER_WAIT_S",
    "journal.node.loop": "Turns=NodeLoop",
    "journal.node.membership.connectivity": "why_unreached=diagnose_connectivity",
    "journal.node.membership.leader_state": "Standing=LeaderState",
    "journal.node.membership.manager": (
        "LEAVE_RETRY_TIMEOUTS=TRANSFER_RETRY_TIMEOUTS Members=MembershipManager"
    ),
    "journal.node.requests.commands": "Commands=CommandQueue",
    "journal.node.requests.forwarding": (
        "ELECTION_S=LEADER_WAIT_S ANSWER_S=RESPONSE_TIMEOUT_S CHANGE_S=MEMBER_CHANGE_TIMEOUT_S"
        " LAST_WORDS_S=DEPOSED_LEADER_WAIT_S Receiver=ForwardReceiver"
    ),
    "journal.node.requests.leader_calls": "ABOUT_LEASES=LEASE_CALLS",
    "journal.once": "TRY_S=ATTEMPT_TIMEOUT_S",
    "journal.paxos.election": "Silence=ElectionTimer",
    "journal.model.clocks": "Repairs=RepairSchedule",
    "journal.program.issued": "list_issued=record_issued",
    "journal.program.monitoring": "Watched=Monitoring",
    "journal.program.node": "DISOWNED_LOOK_S=DISOWNED_POLL_S WAITING_LOOK_S=LEADERLESS_POLL_S",
    "journal.program.rejoin": (
        "LOOK_S=POLL_S Others=OtherNodes others_lead=wait_for_quorum ask_for_vote=request_promotion"
    ),
    "journal.program.rejoin_plan": "WAYS=REJOIN_MODES NotExpected=RejoinRefused",
    "journal.recipes.waiting_lines": (
        "line_up=join_line reach_front=wait_until_first before_waiting=cancel_if_nonblocking"
        " in_time=wait_limit"
    ),
    "journal.repair.disk_repair": "DiskCare=DiskRepair",
    "journal.repair.log": "Vouch=VerifyEntry",
    "journal.repair.old_copies": "Course=StoragePositions",
    "journal.repair.rebuild": "is_of_space=is_key_space_damage",
    "journal.repair.scrub": "gone=missing_records",
    "journal.rpc.channels": "notice_silence=enable_keepalive",
    "journal.rpc.client.blocking": (
        "Line=BlockingConnection SealedLine=BlockingTlsConnection sealed_line=blocking_tls"
    ),
    "journal.rpc.client.http2_connection": (
        "SecureConnector=Http2Connector SecureLink=MainPortLink SecureConnection=Http2Connection"
    ),
    "journal.rpc.client.identity": "PATIENCE_S=JOIN_TIMEOUT_S finish_with=mark_token_used",
    "journal.rpc.client.submit_stream": "Submits=SubmitStream",
    "journal.rpc.core_settings": (
        "POLLERS_OWN_IO=NO_EVENT_ENGINE KNOWN_FROM=TESTED_FROM KNOWN_BELOW=TESTED_BELOW"
    ),
    "journal.rpc.etcd.backend": "ROOM_S=BUFFER_WAIT_S",
    "journal.rpc.etcd.events": "Wanted=WatchSpec",
    "journal.rpc.call": "Head=RequestHead Carrier=CallConnection Acceptor=CallDispatcher",
    "journal.rpc.http2.client": "Outgoing=ClientCall Caller=Http2Client",
    "journal.rpc.http2.compression": "NotUnpacked=DecompressionError Unpacker=Decompressor",
    "journal.rpc.http2.end": "End=Http2End",
    "journal.rpc.http2.frames": "WINDOW_AT_FIRST=DEFAULT_WINDOW_BYTES",
    "journal.rpc.http2.on_asyncio": "Dialed=AsyncioConnection",
    "journal.rpc.http2.on_trio": "Socket=TrioConnection",
    "journal.rpc.http2.server": "LAST_WORDS_S=LINGER_S LEAVE_S=GOAWAY_GRACE_S",
    "journal.rpc.http2.streams": "Replies=ResponseWriter DirectConversation=Http2BidiStream",
    "journal.rpc.http2.table": "BYTES_AT_FIRST=DEFAULT_TABLE_BYTES",
    "journal.rpc.http2.tls": "Seal=TlsSession SpeaksPlain=PlaintextServer Tunnel=ClientTlsSession",
    "journal.rpc.http2.tls_transport": "LAST_WORDS_S=LINGER_S Sealed=TlsTransport",
    "journal.rpc.peers.calls": "End=StreamEnd GrpcCall=GrpcioPeerCall SecureCall=BuiltinPeerCall",
    "journal.rpc.peers.incoming": "Incoming=IncomingStream",
    "journal.rpc.peers.link": "LOOK_S=ADDRESS_TIMEOUT_S Home=LinkOwner",
    "journal.rpc.peers.outgoing": "DirectStream=BuiltinStream",
    "journal.rpc.peers.pings": "PONG_PATIENCE_S=PONG_TIMEOUT_S Pulse=PeerPings",
    "journal.rpc.server.dialect": (
        "STRANGERS_MAX=UNAUTHENTICATED_MAX STRANGERS_SHARE=UNAUTHENTICATED_SHARE Served=MethodHandler"
        " Bridged=BridgedStream"
    ),
    "journal.rpc.server.dispatch": "Listener=Dispatcher",
    "journal.rpc.server.edge": "Conversation=BidiStream",
    "journal.rpc.server.generic": "reflecting=reflection_handler",
    "journal.rpc.server.guard": "TO_STRANGERS=UNAUTHENTICATED_METHODS",
    "journal.rpc.server.health": "LOOK_S=POLL_S",
    "journal.rpc.server.listener": (
        "ENTRY_S=PENDING_TIMEOUT_S ENTERING_MAX=PENDING_MAX ENTERING_SHARE=PENDING_SHARE Door=Listener"
        " Entering=PendingConnection"
    ),
    "journal.rpc.server.tails": "UNTOLD_S=PROGRESS_DELAY_S TOLD_PER_S=PROGRESS_PER_S_MAX",
    "journal.rpc.server.unauthenticated": (
        "STRANGERS_MAX=UNAUTHENTICATED_MAX STRANGERS_SHARE=UNAUTHENTICATED_SHARE"
        " STRANGER_S=UNAUTHENTICATED_LIFETIME_S STRANGER_CALLS_MAX=UNAUTHENTICATED_CALLS_MAX"
        " STRANGER_REQUEST_BYTES_MAX=UNAUTHENTICATED_REQUEST_BYTES_MAX Strangers=UnauthenticatedConnections"
    ),
    "journal.security.access": "Terms=ConnectArguments",
    "journal.security.alerts": "Telling=AlertSendingSSLObject",
    "journal.security.audit": "PLACE=AUDIT_LOG_PATH",
    "journal.security.authority": "write_whole=write_atomically",
    "journal.security.lifetime": "Life=Lifetime",
    "journal.security.policy": "may_be=may_use_client_id",
    "journal.security.records": "FOR_GOOD=PERMANENT_SERIAL",
    "journal.snapshots.fetch": "Check=StagedVerifier",
    "journal.snapshots.offline": "FolderFacts=DirectorySummary",
    "journal.snapshots.records": "End=Trailer",
    "journal.snapshots.restore": "comes_back=reuses_address",
    "journal.snapshots.survivors": "Rest=RecoveredSuffix rest=recover_suffix",
    "journal.space.attempt": "TOGETHER=KEYS_PER_STEP",
    "journal.space.conditions": "Changed=ChangedKeys Present=CurrentVersions bad_at=reject_revision",
    "journal.space.leases": "LeaseDraft=LeaseOverlay",
    "journal.space.mutations": "FIELDS_APART_MAX=SEPARATE_FIELDS_MAX",
    "journal.space.older": "KEPT_BYTES_MAX=CACHE_BYTES_MAX TOGETHER_BYTES_MAX=BATCH_BYTES_MAX",
    "journal.space.range_set": "Looked=RangeSet",
    "journal.space.reached": "Reached=RangeIndex",
    "journal.space.recent": "KEYS_TOGETHER=LOOKUPS_PER_STEP",
    "journal.space.slot_index": "Stretch=SlotIndex stretch_of=read_slot_index",
    "journal.space.slots": "HASHED_TOGETHER_BYTES=HASH_STEP_BYTES Folded=SpaceState",
    "journal.space.unstored": (
        "SETTLED_TOGETHER_MAX=SETTLED_PER_SLOT_MAX Unsettled=UnsettledSlot Unstored=DeferredWrites"
    ),
    "journal.space.versions": "TAKEN_IN_MAX=CACHED_PER_SLOT_MAX shown=public_record",
    "journal.space.view": "Ground=StateView Aside=Overlay",
    "journal.space.work": "SEARCHING=STATE_DEPENDENT at_once=run_to_completion",
    "journal.storage.records": (
        "PROMISED_AGAIN=PROMISED_COPY MEMBERSHIP_AGAIN=MEMBERSHIP_COPY seal=with_checksum"
        " unseal=verify_checksum"
    ),
    "journal.storage.relocation": "Noted=RelocationResult",
    "journal.storage.sizing": "fitted=scaled_limits",
    "journal.util.open_files": "EVICTION_LOOKS_MAX=EVICTION_SCAN_MAX",
}
"""By present module, its renamed classes, functions and constants as old=new."""


def _pairs(row: str) -> dict[str, str]:
    return dict(pair.split("=") for pair in row.split())


NEW_PATHS = {
    f"{package.partition('.')[0]}.{module}": f"{package}.{module}"
    for package, modules in _MOVED_INTO.items()
    for module in modules.split()
} | {
    "synod.admin.volume_rows": "cluster.status.volume_rows",
    "journal.rpc.client.failures": "journal.rpc.errors",
    "journal.rpc.http2.call": "journal.rpc.call",
}
"""The present path of each moved module, by its released path."""
NEW_PATHS |= {
    f"{package}.{old}": f"{package}.{new}"
    for package, row in _RENAMED_MODULES.items()
    for old, new in _pairs(row).items()
}


class _OldPaths:
    """An import hook that resolves old module paths. It avoids ``importlib.abc``, which is slow to import."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in NEW_PATHS else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder: it would overwrite the ``__spec__`` of the real module."""
        import_module(NEW_PATHS[spec.name])  # before other threads can see the placeholder

    def exec_module(self, placeholder: ModuleType) -> None:
        sys.modules[placeholder.__name__] = sys.modules[NEW_PATHS[placeholder.__name__]]

    def get_code(self, name: str) -> CodeType:
        """Return code that runs the moved module, so that ``python -m`` works with its old path."""
        return compile(f"import runpy; runpy.run_module({NEW_PATHS[name]!r}, None, __name__)", name, "exec")


class _OldNames:
    """A finder that adds the old names to a module once it has run, so that its source does not show them."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _RENAMED_NAMES else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_alias(module: ModuleType) -> None:
            execute(module)
            for old, new in _pairs(_RENAMED_NAMES[name]).items():
                setattr(module, old, getattr(module, new))

        spec.loader.exec_module = execute_and_alias  # type: ignore[method-assign]  # each file has its own
        return spec


sys.meta_path.insert(0, _OldNames())
sys.meta_path.append(_OldPaths())  # last, so that it is asked only for what no file has
