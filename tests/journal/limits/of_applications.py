"""An application's default quota."""

from itertools import batched

from journal.offers import Delete, LeaseGrant, LeaseRevoke, Offer, Put
from journal.rpc import methods
from journal.rpc.client.etcd import node_channel
from journal.security.access import find_access
from journal.security.quotas import Quota
from journal.space.sizes import RECORD_BYTES
from tests.journal.limits.nodes import MIB, Nodes, numbered
from tests.journal.limits.of_calls import quiet_tail
from tests.journal.limits.of_state import DAY_MS
from tests.journal.limits.table import row
from tests.support.waiting import DEADLINE_S

QUOTA = Quota()


@row("quota_leases", "quota_leased_keys", "An `app`", is_costly=True)
def leases_of_an_application(nodes: Nodes) -> None:
    nodes.journal = nodes.connect(nodes.capped.application("app"))
    *leases, last = nodes.journal.credentials.identity.leases[: QUOTA.leases + 1]
    parts = batched(leases, 500, strict=False)
    nodes.load(Offer(tuple(LeaseGrant(lease, DAY_MS) for lease in part)) for part in parts)
    with nodes.refusal(f"quota of {QUOTA.leases:,} leases"):
        nodes.journal.offer(Offer((LeaseGrant(last, DAY_MS),)))

    for lease in leases[:10]:
        nodes.fill(numbered(b"app/%d/" % lease, QUOTA.leased_keys // 10), lease=lease)
    with nodes.refusal(f"quota of {QUOTA.leased_keys:,} leased keys"):
        nodes.journal.put(b"app/one more", b"", lease=leases[-1])
    nodes.journal.offer(Offer(tuple(map(LeaseRevoke, leases[:10]))))
    nodes.journal = nodes.connect()


@row("quota_bytes", is_costly=True)
def bytes_of_an_application(nodes: Nodes) -> None:
    nodes.journal = nodes.connect(nodes.capped.application("app"))
    keys = list(numbered(b"app/", QUOTA.bytes // MIB))
    nodes.fill(keys, bytes(MIB - RECORD_BYTES - len(keys[0])))
    nodes.await_idle()
    with nodes.refusal(f"quota of {QUOTA.bytes:,} stored bytes"):
        nodes.journal.put(b"app/one more", b"")
    nodes.journal.offer(Offer((Delete(keys[0]),)))
    nodes.journal.offer(Offer((Put(b"app/one more", b""),)))
    nodes.journal = nodes.connect()


@row("quota_tails")
def tails_of_an_application(nodes: Nodes) -> None:
    access, request = find_access(nodes.capped.application("app"), "require"), quiet_tail(nodes)
    request.keys[:] = [b"app/quiet"]
    channels = [nodes.stack.enter_context(node_channel(nodes.endpoint, access)) for _ in range(3)]
    starts = [channel.unary_stream(methods.TAIL.path, methods.encode) for channel in channels]
    tails = [starts[number % 3](request, timeout=DEADLINE_S) for number in range(QUOTA.tails)]
    assert all(map(next, tails))
    with nodes.refusal(f"quota of {QUOTA.tails:,} tails"):
        next(starts[0](request, timeout=DEADLINE_S))
    next(nodes.tail())
