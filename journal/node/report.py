"""Collects the facts for a node's status and alarms. The rules for alarms are in ``journal.status``."""

from collections.abc import Callable, Mapping

from journal.node.membership.connectivity import diagnose_connectivity
from journal.node.parts import Parts
from journal.paxos.membership import Membership
from journal.security.lifetime import Lifetime
from journal.status import (
    Alarm,
    LinkStatus,
    NodeMember,
    NodeStatus,
    PeerStatus,
    alarms_of,
    health_of,
    is_stalled,
)
from journal.types import NodeId, Slot

RESTS = "disk full: no entries are stored here until there is room, so fault tolerance is reduced"


class Report:
    def __init__(
        self,
        parts: Parts,
        links: Callable[[], Mapping[NodeId, LinkStatus]],
        certificate: Callable[[], Lifetime | None],
        is_fold_deferred: Callable[[], bool],
    ) -> None:
        """``links`` returns the state of the peer streams, ``certificate`` the certificate's validity."""
        self._parts = parts
        self._config = parts.env.config
        self._links = links
        self._certificate = certificate
        self._is_fold_deferred = is_fold_deferred
        self._started = parts.env.clock.now()

    @property
    def lag(self) -> int:
        """Number of slots known to be chosen that this node has not folded, unless it only puts that off."""
        core = self._parts.core
        reached = core.chosen if self._is_fold_deferred() else self._parts.space.applied
        return max(0, core.known_chosen - reached)

    def alarms(self, *, stopping: bool) -> tuple[Alarm, ...]:
        """Return this node's alarms, most severe first."""
        core, node = self._parts.core, self._config.node
        leaderless = refused = ""
        if core.leader is None:
            refusals = sorted(self._parts.identities.refused.items())
            refused = "; ".join(f"refused by node {by}: {why}" for by, why in refusals)
            joining = "" if node in core.endpoints else " and not a member: add it with `synod member add`"
            cause = "; ".join(link.why for link in self._links().values() if link.is_too_old)
            if not (cause or refused):
                cause = diagnose_connectivity(node, core.endpoints, self._peers())
            leaderless = f"no leader{joining}{cause and f'; {cause}'}"
        elif (to_leader := self._links().get(core.leader)) is not None and to_leader.is_refused:
            refused = to_leader.why
        disk_full, is_peer_full = self._disk_full()
        chains = self._parts.agreement.chains
        return alarms_of(
            stopping=stopping,
            disowned=self._parts.identities.disowned,
            removed=node in core.newest_membership[1].retired,
            leaderless=leaderless,
            lag=0 if core.disk_state.rests else self.lag,
            lag_max=self._config.limits.window_slots_max,
            snapshot="" if self._parts.catch_up.is_paused else self._parts.catch_up.described,
            disk_free_bytes=self._parts.disk_space.free_bytes,
            disk_full=disk_full,
            is_peer_full=is_peer_full,
            damaged=self._damage_text(),
            disk_free_bytes_min=self._config.disk_free_bytes_min,
            write_s=self._parts.writer.under_way_s,
            identity=self._identity_text(),
            refused=refused,
            stalled_s=core.stalled_s,
            diverged=chains.describe_outvoted() if chains.outvoted_at else "",
            disputed=chains.describe_doubt(),
            unbounded=self._parts.disk_space.unbounded_text(),
        )

    def _identity_text(self) -> str:
        life = self._certificate()
        now = self._parts.env.clock.wall_ms() / 1000
        return life.alarm(f"node/{self._config.node}", now) if life is not None else ""

    def _disk_full(self) -> tuple[str, bool]:
        """Return the text of the alarm, if any, and whether the full disk is another member's."""
        disk_space, now = self._parts.disk_space, self._parts.env.clock.now()
        full = disk_space.full(now)
        if self._parts.core.disk_state.rests:
            return RESTS, False
        if full is None:
            nodes = ", ".join(
                map(str, sorted(self._parts.core.membership.voter_ids & {*disk_space.plan(now).excused}))
            )
            return (
                nodes and f"disk of node {nodes} full: the others go on, but fault tolerance is reduced",
                True,
            )
        if disk_space.resting.is_excused(now):
            return "disk full: fault tolerance is reduced", False
        advice = "" if self._parts.history.retention.disk_percent else " (`synod compact` frees the history)"
        is_peer = full.node != self._config.node
        if not is_peer and not self._parts.leader_state.leads:
            return f"disk full: the leader refuses offers that add data{advice}", False
        return f"disk of node {full.node} full: offers that add data are refused{advice}", is_peer

    def _damage_text(self) -> str:
        core, repair = self._parts.core, self._parts.care.repair
        problems = []
        if core.waits_for is not None:
            problems.append(
                f"slot {core.waits_for} waits for an intact copy: damaged on too many reachable nodes"
            )
        damaged = len(core.lost) + len(repair.damaged)
        if damaged:
            problems.append(f"{damaged} damaged log records wait for a peer's copy")
        return "; ".join(problems)

    def _peers(self) -> tuple[PeerStatus, ...]:
        """Return each other member's connection state and replication progress."""
        core, links = self._parts.core, self._links()
        chosen_by_peer = core.peers_known
        no_link = LinkStatus(connected=False, heard_ago_s=None, round_trip_s=None)
        peers = []
        for node in sorted(core.endpoints):
            if node != self._config.node:
                link, chosen = links.get(node, no_link), chosen_by_peer.get(node, Slot(0))
                # Peers report only to the leader, so what another node has heard only grows stale.
                lag = max(0, core.chosen - chosen) if chosen and self._parts.leader_state.leads else 0
                link_state = (link.connected, link.heard_ago_s, link.round_trip_s)
                peers.append(PeerStatus(node, *link_state, chosen, lag, link.why))
        return tuple(peers)

    def status(self, *, stopping: bool) -> NodeStatus:
        core, space = self._parts.core, self._parts.space
        disowned = self._parts.identities.disowned
        node, certificate = self._config.node, self._certificate()
        alarms = self.alarms(stopping=stopping)
        return NodeStatus(
            node=node,
            cluster=self._config.cluster,
            endpoint=self._parts.leader_state.endpoint_of(node) or self._config.endpoint,
            role="follower" if disowned else core.role.name.lower(),
            leader=None if disowned else core.leader,
            ballot=str(core.ballot),
            revision=space.revision,
            applied=space.applied,
            chosen=core.chosen,
            lag=self.lag,
            chain=space.chain.hex(),
            compacted=space.compacted,
            disk_bytes=self._parts.disk_space.size_bytes,
            offers_inflight=self._parts.admission.offers,
            tails=self._parts.tails.open,
            quiet_tails=self._parts.tails.quiet,
            leases=len(space.leases),
            uptime_s=self._parts.env.clock.now() - self._started,
            members=members_of(core.membership),
            health=health_of(alarms),
            alarms=alarms,
            is_stalled=is_stalled(alarms, self._parts.writer.under_way_s),
            peers=self._peers(),
            disk_free_bytes=self._parts.disk_space.free_bytes,
            http_port=self._config.http_port,
            retention=self._parts.history.retention,
            history_bytes=self._parts.disk_space.surveyed.history_bytes,
            identity_ends_s=int(certificate.ends_at) if certificate is not None else 0,
        )


def members_of(membership: Membership) -> tuple[NodeMember, ...]:
    kinds = ((membership.voters, True), (membership.learners, False))
    return tuple(NodeMember(*member, voter) for members, voter in kinds for member in members)
