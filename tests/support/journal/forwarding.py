"""A three-node cluster on virtual time for testing request forwarding. Tests can alter or drop messages."""

from contextlib import asynccontextmanager

import trio

from journal.offers import pack_batch, pack_offer
from journal.paxos.messages import Forward
from journal.rpc.peers.codec import pack_message, unpack_message
from tests.journal.node.cluster import running


class World:
    """A cluster whose peer messages are encoded, decoded, and passed to ``change``, which returns the
    messages to deliver in their place."""

    def __init__(self, cluster, leader):
        self.cluster, self.leader, self.sent = cluster, leader, []
        self.follower, self.other = (node for node in cluster.nodes.values() if node is not leader)
        self.change, self.post = lambda envelope: [envelope], cluster.network.post
        cluster.network.post = self._post

    def _post(self, envelopes):
        envelopes = [unpack_message(pack_message(message), sender, to) for sender, to, message in envelopes]
        self.sent += [envelope for envelope in envelopes if isinstance(envelope.message, Forward)]
        self.post([each for envelope in envelopes for each in self.change(envelope)])

    def lose(self, *kinds, to=None):
        def change(envelope):
            is_lost = isinstance(envelope.message, kinds) and (to is None or envelope.to == to.config.node)
            return [] if is_lost else [envelope]

        self.change = change

    def begin(self, *offers, client=b"", first=1, caller=None, node=None, compare=False):
        data = pack_batch(
            client, 0, 0, [pack_offer(first + index, each) for index, each in enumerate(offers)]
        )
        results = []
        (node or self.follower).submit(data, results.append, caller, forward=True, compare=compare)
        return results

    async def result(self, results):
        await self.cluster.until(lambda: results)
        [result] = results
        return result

    async def offer(self, *offers, **options):
        return await self.result(self.begin(*offers, **options))

    async def call(self, method, *arguments, **more):
        results = []
        method(*arguments, results.append, forward=True, **more)
        return await self.result(results)


@asynccontextmanager
async def forwarded():
    async with running(3) as cluster:
        leader = await cluster.leader()
        await trio.sleep(1)
        yield World(cluster, leader)
        assert not any(len(node.parts.forwarder) for node in cluster.nodes.values())
