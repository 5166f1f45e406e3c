"""The row ``secure``: the cost of TLS and roles, against a plaintext cluster in the same run.

The client is a scheduler, so the leader checks every key of every offer; an operator's are not looked at.
"""

from dataclasses import replace

from journal.security.identity import Role, identity
from scripts.bench.bench import BULK_INFLIGHT, BULK_MESSAGE_OFFERS, Bench
from scripts.bench.nodes import settled
from scripts.bench.results import Result, percentiles
from synod.local.identities import provide

KEYS = b"cluster/bench/slot/%d/%d"
NAME = "bench"


async def secure(bench: Bench) -> list[Result]:
    """Two new clusters, in turns."""
    lone = Result("secure", "TLS and roles: one offer at a time, p50", "ms", 1.15, False, "plain", tls="ours")
    bulk = Result("secure", "TLS and roles: offers in bulk", "offers/s", 0.9, True, "plain", tls="ours")
    bench = replace(bench, keys=KEYS)
    async with bench.another("plain", "off") as plain, bench.another("secure", "require") as closed:
        provide(closed.cluster.identity(NAME), identity(closed.cluster.cluster_id, Role.SCHEDULER, NAME))
        for result in (lone, bulk):
            for side, rounds in [(plain, result.peer), (closed, result.ours)] * bench.rounds:
                with side.cluster.as_operator(NAME):
                    if result is lone:
                        level = await side.client_level(1)
                    else:
                        level = await side.wire_level(BULK_INFLIGHT, BULK_MESSAGE_OFFERS)
                if level.failed or not level.offers:
                    raise RuntimeError(f"{level.offers} offers were accepted, and {level.failed} were not")
                rounds.append(percentiles(level.latencies_ms)["p50"] if result is lone else level.rate)
                used = {name: round(us, 1) for name, us in level.cpu_us().items()}
                result.details.setdefault(f"cpu_us_an_offer, tls {side.cluster.tls}", []).append(used)
                await settled(side.cluster)
    return [lone, bulk]
