"""Acts on the comparison of chains (``journal.repair.divergence``): screens messages, and refuses clients."""

from collections.abc import Callable, Sequence
from typing import Any

from journal.errors import StorageFailed
from journal.node.config import Environment
from journal.node.disk.writer import Writer
from journal.node.membership.incarnations import Identities
from journal.paxos.core import Paxos
from journal.paxos.messages import CHAINED_MESSAGES, Compare, Envelope, SnapshotChunk, set_folded
from journal.repair.divergence import ChainComparison


class Agreement:
    """Keeps a node apart from peers whose chain differs, and from clients while it may be the wrong one."""

    def __init__(
        self,
        env: Environment,
        chains: ChainComparison,
        core: Paxos,
        identities: Identities,
        writer: Writer,
        wake: Callable[[], None],
    ) -> None:
        self.chains = chains
        self._core, self._identities, self._writer = core, identities, writer
        self._clock, self._log, self._wake = env.clock, env.log, wake
        self._was_in_doubt = False
        self._failure: StorageFailed | None = None
        """A read that failed outside the node's loop. Only the loop can stop the node with it."""

    def refusal(self) -> str:
        """Return why this node serves no client; empty if it does. A disowned one can no longer compare."""
        if self._identities.disowned:
            return f"this node no longer participates: {self._identities.disowned}"
        return self.chains.describe_outvoted() if self.chains.outvoted_at else self.chains.describe_doubt()

    def admits(self, envelope: Envelope) -> bool:
        """Compare the chain in a received message; return whether the node may process the message."""
        message: Any = envelope.message
        sender, chains = envelope.sender, self.chains
        if type(message) not in CHAINED_MESSAGES or self._identities.disowned:
            return sender not in chains.disputes
        now = self._clock.now()
        try:
            agrees = message.folded is None or chains.hear(sender, message.folded, now)
            if type(message) is Compare:
                chains.on_compare(sender, message, now)
        except StorageFailed as failure:
            self._failure, chains.has_news, agrees = failure, True, False
        if chains.has_news:
            self._wake()
        return agrees and type(message) is not Compare and sender not in chains.disputes

    def outgoing(self, envelopes: Sequence[Envelope]) -> Sequence[Envelope]:
        """Return those of the messages that may be sent, with this node's chain where they take one."""
        for envelope in envelopes:
            if type(envelope.message) in CHAINED_MESSAGES:
                set_folded(envelope.message, self.chains.own)
        return [*filter(self._may_send, envelopes)] if self.chains.disputes else envelopes

    def _may_send(self, envelope: Envelope) -> bool:
        if envelope.to in self.chains.disputes:
            return type(envelope.message) is Compare
        return type(envelope.message) is not SnapshotChunk or self.chains.may_send_snapshot(self._clock.now())

    def settle(self, now: float) -> list[Envelope]:
        """Store the disputes and tell the Paxos core of them; return the messages that are due."""
        if self._failure is not None:
            raise self._failure
        chains, core = self.chains, self._core
        writes, envelopes = chains.settle(now)
        self._writer.log(writes)
        for peer in chains.disputes:
            core.distrust(peer, now)
        # A leader waits for its followers' answers, or one that differs could depose a correct leader.
        must_resign = now >= chains.doubted_since + core.config.election_timeout_s
        core.stand_aside(chains.is_in_doubt, resigns=must_resign, now=now)
        if must_resign and not self._was_in_doubt:
            self._log.error("node.disputed", reason=chains.describe_doubt())
        elif self._was_in_doubt and not must_resign:
            self._log.info("node.dispute_settled")
        self._was_in_doubt = must_resign
        return envelopes
