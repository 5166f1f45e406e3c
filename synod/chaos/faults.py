"""The nemesis. Each injector starts a fault, holds it and heals it; ``Harness.heal`` cleans up the rest."""

import signal
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import product

import trio

from synod.chaos.clients import ClientFailed
from synod.chaos.fuse.disk import LOG_FILES, forbidden_operations
from synod.chaos.harness import PROGRESS_TIMEOUT_S, SAMPLE_INTERVAL_S, ChaosCluster, Harness, NoProgress
from synod.chaos.idle import idle_period
from synod.chaos.network import CLIENTS, Cuts, between
from synod.chaos.schedule import Fault, Round
from synod.chaos.small_buffer import BUFFER_BYTES_MAX
from synod.local.state import LocalClusterError

FLAPS_MAX = 40
EXIT_TIMEOUT_S = 5.0
"""A node must exit within this time after its disk fails."""
POLL_INTERVAL_S = 0.05
PROGRESS_STEPS, STEP_OFFERS = 20, 30
"""The liveness check during a fault that leaves a healthy majority: ``STEP_OFFERS`` offers must commit in
time, ``PROGRESS_STEPS`` times in a row. The total exceeds the limit on slots in flight, because even a stuck
node accepts that many."""
MESSAGE_LOSS_S = 0.2
IMPORT_BYTES = 2 << 20
IMPORT_LEAD_S = 0.5
"""The delay between the start of a bulk import and the kill of the leader."""


async def run_round(harness: Harness, each: Round) -> float:
    """Inject and heal one round's faults. Return the seconds from healing until progress resumed."""
    failures: list[Exception] = []

    async def attempt(fault: Fault) -> None:
        await trio.sleep(fault.after_s)
        try:
            if nodes := harness.by_rank(fault.ranks):
                await INJECTORS[fault.kind](harness, fault, nodes)
        except (NoProgress, ClientFailed, LocalClusterError) as error:
            failures.append(error)

    async with trio.open_nursery() as nursery:
        for fault in each.faults:
            nursery.start_soon(attempt, fault)
    await harness.heal()
    # A stall is legitimate while another fault is active. Progress is required once all are healed.
    for failure in failures:
        if not isinstance(failure, NoProgress):
            raise failure
    after_s = await harness.progress()
    await harness.wait_for_rejoins()
    harness.recorder.note(f"round {each.number} is over", recovery_s=round(after_s, 3))
    await trio.sleep(each.calm_s)
    return after_s


def _names(nodes: Sequence[int]) -> str:
    words = ", ".join(str(node) for node in sorted(nodes))
    return f"node {words}" if len(nodes) == 1 else f"nodes {words}"


async def _cut_for(harness: Harness, fault: Fault, text: str, nodes: Sequence[int], cuts: Cuts) -> None:
    with harness.fault(fault.kind, text, nodes) as number:
        await harness.cut(number, cuts)
        await trio.sleep(fault.for_s)
        await harness.cut(number, {})


async def _split(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Partition the nodes into a minority and a majority. Clients reach both sides or only one."""
    others = [node for node in harness.nodes if node not in nodes]
    cuts = between(nodes, others)
    side = fault.facts["clients"]
    if side != "both":
        cuts |= between(nodes if side == "majority" else others, [CLIENTS])
    text = f"split: {_names(nodes)} from {_names(others)}; clients reach {side}"
    await _cut_for(harness, fault, text, nodes, cuts)


async def _isolate(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    cuts = between(nodes, [CLIENTS, *(node for node in harness.nodes if node not in nodes)])
    await _cut_for(harness, fault, f"{_names(nodes)} isolated", nodes, cuts)


async def _one_way(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    node, others = nodes[0], nodes[1:] or [node for node in harness.nodes if node != nodes[0]]
    if fault.facts["way"] == "in":
        cuts = {(other, node): 1.0 for other in others}
        text = f"one way: node {node} receives nothing from {_names(others)}"
    else:
        cuts = {(node, other): 1.0 for other in others}
        text = f"one way: {_names(others)} receive nothing from node {node}"
    await _cut_for(harness, fault, text, nodes, cuts)


async def _broken_link(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    text = f"no link between nodes {nodes[0]} and {nodes[1]}"
    await _cut_for(harness, fault, text, nodes, between(nodes[:1], nodes[1:]))


async def _flapping(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Repeatedly cut and restore one node's links to all other nodes."""
    node, period_s = nodes[0], fault.facts["period_s"]
    cuts = between([node], harness.nodes)
    with harness.fault(fault.kind, f"node {node} flaps every {period_s} s", nodes[:1]) as number:
        with trio.move_on_after(fault.for_s):
            for flap in range(FLAPS_MAX):
                await harness.cut(number, cuts if flap % 2 == 0 else {})
                await trio.sleep(period_s)
        await harness.cut(number, {})


async def _lossy(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    part = fault.facts["part"]
    cuts = {way: part for way in product(harness.nodes, harness.nodes) if way[0] != way[1]}
    await _cut_for(harness, fault, f"links between nodes lose {part:.0%} of packets", nodes, cuts)


async def _kill(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    with harness.fault(fault.kind, f"SIGKILL to {_names(nodes)}", nodes):
        for node in nodes:
            await harness.kill(node)
        await trio.sleep(fault.for_s)
        for node in nodes:
            await harness.start(node)


async def _pause(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    with harness.fault(fault.kind, f"SIGSTOP to {_names(nodes)}", nodes):
        for node in nodes:
            await harness.pause(node)
        await trio.sleep(fault.for_s)
        for node in nodes:
            await harness.resume(node)


async def _rolling_restart(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Restart the nodes one at a time, waiting for the journal to make progress after each."""
    sig = signal.Signals[fault.facts["signal"]]
    with harness.fault(fault.kind, f"rolling restart of {_names(nodes)} by {sig.name}", nodes):
        for node in nodes:
            await harness.kill(node, sig)
            await trio.sleep(fault.for_s / 4)
            await harness.start(node)
            await harness.progress(3)
            await trio.sleep(fault.for_s / 4)


async def _clock_jump(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    assert isinstance(harness.cluster, ChaosCluster)
    by_s, node = fault.facts["by_s"], nodes[0]
    with harness.fault(fault.kind, f"the wall clock of node {node} jumps by {by_s:+g} s", nodes):
        harness.cluster.set_clock(node, by_s)
        await trio.sleep(fault.for_s)
        harness.cluster.set_clock(node, 0.0)


async def _transfer(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    target = nodes[0]
    with harness.fault(fault.kind, f"leadership transfer to node {target}", nodes):
        harness.say(f"  {await harness.transfer(target)}")
        await trio.sleep(fault.for_s)


async def _compact(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    with harness.fault(fault.kind, "compaction", ()):
        await harness.compact()
        await trio.sleep(fault.for_s)


async def _disk_full(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Fill a node's disk. The node must stay up if some space is left; with none left it may exit. Either
    way the other nodes must keep committing, and the node must catch up by itself once space is freed."""
    left_bytes = fault.facts["left_bytes"]
    for node, disk in harness.disks.items():
        if node not in harness.nodes:  # it was removed
            continue
        left = f"{left_bytes >> 20} MiB are left" if left_bytes else "nothing is left"
        text = f"the disk of node {node} ({disk.kind}) is full: {left}"
        with harness.fault(fault.kind, text, [node]):
            if not left_bytes:
                harness.may_exit.add(node)
            taken = await trio.to_thread.run_sync(disk.fill, left_bytes)
            await trio.sleep(fault.for_s)
            await _require_progress_without(harness, node)
            await trio.to_thread.run_sync(disk.empty)
            harness.recorder.note(f"{taken >> 20} MiB are free again")
            if f"node-{node}" not in harness.cluster.running():
                harness.say(f"  node {node} had exited")
                await harness.start(node)
            harness.may_exit.discard(node)


async def _require_progress_without(harness: Harness, node: int) -> None:
    """Require that, while the disk of ``node`` is full, another node leads and a put commits. If ``node`` is
    still up, the leader must also report reduced fault tolerance. Waits for other faults to end first."""
    with trio.move_on_after(PROGRESS_TIMEOUT_S):
        while len(harness.active) > 1 or not _has_failed_over(harness, node):  # noqa: ASYNC110  # sampled
            await trio.sleep(POLL_INTERVAL_S)
        while (refusal := await harness.put(b"full-disk")) is not None:
            harness.say(f"  {refusal}")
            await trio.sleep(SAMPLE_INTERVAL_S)
        harness.say(f"  the other nodes keep committing without node {node}")
        return
    states = {number: f"{status.role} {status.health}" for number, status in sorted(harness.statuses.items())}
    harness.late(f"no progress while the disk of node {node} is full; the nodes report {states}")


def _has_failed_over(harness: Harness, node: int) -> bool:
    leader = harness.leader()
    if leader is None or leader == node:
        return False
    return node not in harness.statuses or "fault tolerance is reduced" in harness.statuses[leader].health


async def _power_loss(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Cut the power of these nodes together. Those on a FUSE disk lose their unsynced writes."""
    keep = fault.facts["keep"]
    left = "the last write to each file is torn" if keep == "torn" else "all that was not synced is lost"
    with harness.fault(fault.kind, f"power loss on {_names(nodes)}: {left}", nodes):
        for node in nodes:
            await harness.kill(node)
        for node in nodes:
            if node in harness.fuse:
                seed = fault.facts["seed"] + node
                await trio.to_thread.run_sync(harness.fuse[node].lose_power, keep, seed)
        await trio.sleep(fault.for_s)
        for node in nodes:
            await harness.start(node)


def _on_fuse(harness: Harness, nodes: list[int]) -> int | None:
    """Return the first of ``nodes`` that has a FUSE disk, or else any other node that has one."""
    return next(
        (node for node in [*nodes, *harness.nodes] if node in harness.fuse and node in harness.nodes), None
    )


async def _disk_error(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Fail one fsync or write. The node must exit promptly with ``STORAGE_FAILED``, and must not retry. It
    is restarted once its disk is healed."""
    node, operation = _on_fuse(harness, nodes), fault.facts["operation"]
    if node is None or node in harness.down:
        return
    disk, pid = harness.fuse[node], harness.cluster.pid(node)
    before = (await trio.to_thread.run_sync(disk.look))["counts"]
    with harness.fault(fault.kind, f"a {operation} to the disk of node {node} fails (EIO)", [node]):
        harness.may_exit.add(node)
        # The kernel splits a write that starts in the middle of a page in two. If the second part fails, the
        # node sees a short write and writes the remainder, so that write must fail too.
        times = 2 if operation == "write" else 1
        await trio.to_thread.run_sync(partial(disk.fail, operation, files=LOG_FILES, times=times))
        await trio.sleep(fault.for_s)
        report = await trio.to_thread.run_sync(disk.look)
        failed = f"failed {operation}"
        if report["counts"].get(failed, 0) > before.get(failed, 0):
            await _require_exit(harness, node, pid)
        await _require_no_retry(harness, node)
        await trio.to_thread.run_sync(disk.heal)
        if f"node-{node}" not in harness.cluster.running():
            await harness.start(node)
        harness.may_exit.discard(node)


async def _sync_error(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Fail the fsync of a LevelDB table, the manifest or the directory, then cut the power."""
    node, target = _on_fuse(harness, nodes), fault.facts["target"]
    if node is None or not await _require_response(harness, node):
        return
    disk, pid, member = harness.fuse[node], harness.cluster.pid(node), harness.numbers[node]
    with harness.fault(
        fault.kind, f"a {target} sync of node {node} fails (EIO); then it loses power", [node]
    ):
        harness.may_exit.add(node)
        await trio.to_thread.run_sync(disk.fail_sync_of, target, harness.cluster.node_folder(node).name)
        deadline = trio.current_time() + PROGRESS_TIMEOUT_S
        while not (await trio.to_thread.run_sync(disk.look))["failed_syncs"]:
            if trio.current_time() > deadline:
                harness.late(f"node {node} synced no {target} in {PROGRESS_TIMEOUT_S:g} s of bulk writes")
                return
            await harness.write_bulk(BUFFER_BYTES_MAX // 8)
            await trio.sleep(SAMPLE_INTERVAL_S)
        await _require_exit(harness, node, pid)
        await _require_no_retry(harness, node)
        await trio.sleep(2 * SAMPLE_INTERVAL_S + fault.for_s)  # the next sample checks its exit code
        await harness.kill(node)
        await trio.to_thread.run_sync(disk.lose_power, fault.facts["keep"], fault.facts["seed"])
        await trio.to_thread.run_sync(disk.heal)
        await harness.start(node)
        harness.may_exit.discard(node)
        if await _require_response(harness, node) and harness.numbers[node] != member:
            harness.problem(f"node {node} lost its data to a failed {target} sync, and had to rejoin")


async def _require_response(harness: Harness, node: int) -> bool:
    with trio.move_on_after(PROGRESS_TIMEOUT_S):
        while node not in harness.statuses:  # noqa: ASYNC110  # sampled
            await trio.sleep(POLL_INTERVAL_S)
        return True
    harness.late(f"node {node} has not responded for {PROGRESS_TIMEOUT_S:g} s")
    return False


async def _require_no_retry(harness: Harness, node: int) -> None:
    report = await trio.to_thread.run_sync(harness.fuse[node].look)
    if operations := forbidden_operations(report, harness.cluster.node_folder(node).name):
        harness.problem(
            f"node {node} kept writing after a sync of {report['failed_file']} failed: {operations[:5]}"
        )


async def _require_exit(harness: Harness, node: int, pid: int | None) -> None:
    for _ in range(int(EXIT_TIMEOUT_S / POLL_INTERVAL_S)):
        if harness.cluster.pid(node) != pid or node in harness.paused:
            return
        await trio.sleep(POLL_INTERVAL_S)
    harness.problem(f"node {node} is still running {EXIT_TIMEOUT_S:g} s after its disk failed")


async def _slow_disk(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    node, slow_s = _on_fuse(harness, nodes), fault.facts["slow_s"]
    if node is None:
        return
    with harness.fault(fault.kind, f"each sync of node {node} takes {slow_s:g} s more", [node]):
        await trio.to_thread.run_sync(harness.fuse[node].slow, "sync", slow_s)
        await trio.sleep(fault.for_s)
        await trio.to_thread.run_sync(harness.fuse[node].heal)


async def _hung_disk(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Hang the fsyncs of a minority of the nodes, and reset a healthy follower's connections so that it
    misses messages. Offers must keep committing."""
    hung = sorted({node for target in nodes if (node := _on_fuse(harness, [target])) is not None})
    if not hung:
        return
    follower = next(node for node in harness.nodes if node not in (*hung, harness.leader()))
    text = f"the syncs of {_names(hung)} hang"
    with harness.fault(fault.kind, f"{text}; node {follower} loses its connections", hung):
        assert harness.network is not None
        try:
            with harness.network.resetting(follower):  # briefly, so that it keeps its leader
                await trio.sleep(MESSAGE_LOSS_S)
                for node in hung:
                    harness.fuse[node].hang()
            await trio.sleep(fault.for_s)
            await _require_commits(harness, f"while {text}")
        finally:  # also if the run is interrupted: a node stuck in fsync cannot be killed
            for node in hung:
                harness.fuse[node].heal()


async def _thin_links(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Throttle every node's bandwidth during a bulk import, and possibly kill the leader midway."""
    assert harness.network is not None
    rate = fault.facts["mbit_per_s"]
    with harness.fault(fault.kind, f"an import while each node sends {rate} Mbit/s at most", nodes):
        await trio.to_thread.run_sync(harness.network.throttle, rate)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.write_bulk, IMPORT_BYTES)
            await trio.sleep(IMPORT_LEAD_S)
            if fault.facts["kills_leader"] and (leader := harness.leader()) is not None:
                harness.say(f"  SIGKILL to node {leader}, the leader")
                await harness.kill(leader)
            await trio.sleep(fault.for_s)
        await _require_commits(harness, f"at {rate} Mbit/s")


async def _require_commits(harness: Harness, when: str) -> None:
    """Report a missed deadline unless offers keep committing; ``when`` describes the active fault."""
    try:
        for _ in range(PROGRESS_STEPS):
            await harness.progress(STEP_OFFERS, when)
    except NoProgress as stalled:
        harness.late(str(stalled))


async def _kill_client(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Kill a client process and start another with its workloads. The dead client must not block others."""
    client = harness.kill_client(fault.facts["number"])
    name = f"{client.name.partition('-')[0]}-{len(harness.clients)}"
    with harness.fault(fault.kind, f"SIGKILL to client process {client.name}; {name} replaces it", ()):
        await trio.sleep(fault.for_s)
        harness.start_client(name, client.kinds, fault.facts["number"], late=True)


async def _pause_client(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Pause a client beyond its timeouts and lease TTLs. It must resume without causing an anomaly."""
    client = harness.running_client(fault.facts["number"])
    with (
        harness.fault(fault.kind, f"SIGSTOP to client process {client.name}", ()),
        harness.client_paused(client),
    ):
        await trio.sleep(fault.for_s)


async def _members(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Repeatedly add or remove a member, possibly the leader. Keep at least the initial number of members,
    and at least two of the initial nodes, since clients know only those."""
    with (
        harness.fault(fault.kind, "repeated membership changes", nodes),
        trio.move_on_after(fault.for_s + 20),
    ):
        end = trio.current_time() + fault.for_s
        while trio.current_time() < end:
            if harness.joining is not None or len(harness.nodes) <= len(harness.initial_nodes):
                result = await harness.grow()
            else:
                [target] = harness.by_rank(fault.ranks)
                initial = [node for node in harness.nodes if node in harness.initial_nodes]
                if target in initial and len(initial) <= 2:
                    target = next(node for node in harness.nodes if node not in initial)
                result = await harness.shrink(target)
            harness.recorder.note(result)
            harness.say(f"  {result}")


async def _wipe(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Delete a node's directory and restart it. It must rejoin automatically under a new member id."""
    live = [node for node in [*nodes, *harness.nodes] if node in harness.statuses and node != harness.joining]
    if not live or live[0] in harness.paused:
        return
    with harness.fault(fault.kind, f"node {live[0]} loses its directory, and is restarted", live[:1]):
        await harness.wipe(live[0])
        await trio.sleep(fault.for_s)


async def _restore_stale_copy(harness: Harness, fault: Fault, nodes: list[int]) -> None:
    """Restore a node's directory from a stale copy. The node must detect that and rejoin by itself."""
    live = [node for node in [*nodes, *harness.nodes] if node in harness.statuses and node != harness.joining]
    if not live or live[0] in harness.paused or live[0] in harness.down:
        return
    with harness.fault(fault.kind, f"node {live[0]} is restored from a copy of its directory", live[:1]):
        copy = await harness.copy(live[0])
        await trio.sleep(fault.for_s)
        if live[0] in harness.statuses:
            await harness.restore(live[0], copy)


INJECTORS: dict[str, Callable[[Harness, Fault, list[int]], Awaitable[None]]] = {
    "split": _split,
    "isolate": _isolate,
    "one-way": _one_way,
    "broken-link": _broken_link,
    "flapping": _flapping,
    "lossy": _lossy,
    "kill": _kill,
    "kill-majority": _kill,
    "kill-all": _kill,
    "pause": _pause,
    "pause-all": _pause,
    "rolling-restart": _rolling_restart,
    "clock-jump": _clock_jump,
    "kill-client": _kill_client,
    "pause-client": _pause_client,
    "transfer": _transfer,
    "compact": _compact,
    "disk-full": _disk_full,
    "members": _members,
    "wipe": _wipe,
    "put-back": _restore_stale_copy,
    "power-loss": _power_loss,
    "disk-error": _disk_error,
    "slow-disk": _slow_disk,
    "sync-error": _sync_error,
    "hung-disk": _hung_disk,
    "thin-links": _thin_links,
    "idle": idle_period,
}
