"""Keeps the firewall rules of tasks in place while they run, and reports other rules that cut them off.

Reloading a firewall flushes every rule, and the kernel tells nobody whose they were: so they are polled.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from ipaddress import IPv4Interface, IPv4Network

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.firewall import EFFECTS, Block, blocks
from agent.net.network import links, run
from agent.net.repair import REPAIR_S

INSPECT_S = 15.0
"""Longer, because all rules of the machine are read."""


async def report_blocks(gateway: IPv4Interface, hooks: Collection[str], log: FilteringBoundLogger) -> None:
    """Log each chain that drops the packets of the bridge at ``gateway``, once, until cancelled."""
    reported: set[Block] = set()
    while True:
        bridge, found = await trio.to_thread.run_sync(find_blocks, gateway, hooks)
        for block in sorted(found - reported):
            log.warning(
                "network.blocked",
                chain=f"{block.family} {block.table} {block.chain}",
                why=f"it drops by default and has no rule for {bridge}: {EFFECTS[block.hook]}",
                action=block.remedy(bridge),
            )
        if reported and not found:
            log.info("network.unblocked")
        reported = found
        await trio.sleep(INSPECT_S if bridge else REPAIR_S)


def find_blocks(gateway: IPv4Interface, hooks: Collection[str]) -> tuple[str, set[Block]]:
    """Return the bridge that has an address, and what blocks it; "" until a task has needed the bridge."""
    bridge = ""
    try:
        bridge = next((name for name, link in links().items() if gateway in link.addresses), "")
        if not bridge:
            return "", set()
        ruleset = json.loads(run("nft", "-j", "list", "ruleset"))
        return bridge, blocks(ruleset, bridge, IPv4Network(gateway.network), hooks)
    except (OSError, ValueError, KeyError, TypeError):
        return bridge, set()  # no nft, no permission, or output of a version that we cannot read
