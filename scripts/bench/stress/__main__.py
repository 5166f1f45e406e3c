"""Fill three nodes, let one application misbehave, and measure what another one suffers.

The exit status is 1 if the leader changed, a lease was lost, a call failed or a node died.
"""

import argparse
import os
import signal
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from itertools import batched
from multiprocessing import get_context
from pathlib import Path

from journal.offers import Offer, Put
from journal.sync import connect
from scripts.bench.capped import CAP_MIB, CappedCluster, capped_cluster
from scripts.bench.stress import abuses, bystander

KEY_FORM = b"data/%010d"
OFFER_BYTES, OFFER_PUTS_MAX = 256 * 1024, 500


def fill(capped: CappedCluster, keys: int, total_bytes: int) -> None:
    """Store ``keys`` keys whose values cannot be compressed. Raises ``RuntimeError``."""
    value_bytes = max(0, total_bytes // keys - len(KEY_FORM % 0))
    parts = batched(range(keys), max(1, min(OFFER_PUTS_MAX, OFFER_BYTES // (1 + value_bytes))), strict=False)
    offers = (
        Offer(tuple(Put(KEY_FORM % number, os.urandom(value_bytes)) for number in part)) for part in parts
    )
    stored = 0
    with connect(capped.cluster.endpoints, **capped.cluster.terms) as journal:
        for together in batched(offers, 64, strict=False):
            if failed := [
                verdict for verdict in journal.offer_many(together, timeout_s=300) if type(verdict) is not int
            ]:
                raise RuntimeError(f"a put was not accepted: {failed[0]}")
            before, stored = stored, stored + sum(len(offer.mutations) for offer in together)
            if stored * 10 // keys > before * 10 // keys:
                print(f"{stored:,} keys are stored; peak memory in MiB: {capped.peaks_mib}", flush=True)


def stress(capped: CappedCluster, hoard_mib: int, seconds: float) -> bool:
    """Run both applications, and print the results; return whether the cluster held."""
    endpoints, elections = capped.cluster.endpoints, capped.elections()
    greedy, modest = capped.application(abuses.NAME), capped.application(bystander.NAME)
    with ProcessPoolExecutor(1, get_context("spawn")) as process:  # so that it delays no measured thread
        outcomes = process.submit(abuses.misbehave, endpoints, greedy, hoard_mib, seconds)
        suffered = bystander.stand_by(endpoints, modest, outcomes.done)
    changes = capped.elections() - elections
    dead = [node for node in capped.pids if capped.cluster.pid(node) is None]
    print("abuses:", ", ".join(f"{count} {name}" for name, count in sorted(outcomes.result().items())))
    for name, waits in (("put", suffered.puts), ("renewal", suffered.renewals)):
        print(f"longest {name}: {waits.longest_s:.2f} s (p99 {waits.p99_s:.2f} s), {waits.failures} failed")
    print(f"leader changes: {changes}")
    print(f"lost leases: {suffered.lost_leases} of {bystander.LEASES}")
    print(f"peak memory in MiB: {capped.peaks_mib}; killed for it: {capped.killed}; dead: {dead}")
    return not (
        changes or dead or suffered.lost_leases or suffered.puts.failures or suffered.renewals.failures
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="make stress", description=__doc__)
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--gb", type=float, default=5, help="the size of those keys with their values")
    parser.add_argument(
        "--hoard-mib", type=int, default=800, help="the largest lease; other abuses grow with it"
    )
    parser.add_argument(
        "--cap-mib", type=int, default=CAP_MIB, help="a node is killed above this much memory"
    )
    parser.add_argument("--election-timeout-ms", help="default: the nodes' own")
    parser.add_argument("--dir", type=Path, help="keep the nodes' data and logs in this new directory")
    options = parser.parse_args()
    if min(options.minutes, options.keys, options.gb, options.cap_mib) <= 0 or options.hoard_mib < 4:
        parser.error("sizes and minutes must be positive, and --hoard-mib at least 4")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    node_args = ["--election-timeout-ms", options.election_timeout_ms] if options.election_timeout_ms else []
    with (
        tempfile.TemporaryDirectory(prefix="synod-stress-") as scratch,
        capped_cluster(options.dir or Path(scratch), node_args, options.cap_mib) as capped,
    ):
        began = time.monotonic()
        fill(capped, options.keys, int(options.gb * 1e9))
        print(
            f"filled in {time.monotonic() - began:.0f} s, with {capped.elections() - 1} leader changes",
            flush=True,
        )
        return 0 if stress(capped, options.hoard_mib, 60 * options.minutes) else 1


if __name__ == "__main__":
    sys.exit(main())
