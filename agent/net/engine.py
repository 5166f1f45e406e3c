"""Reads and changes the iptables rules that ``agent.decide.engine_rules`` is about."""

from contextlib import suppress
from pathlib import Path

from agent.decide.engine_rules import Rules, Wanted, mending
from agent.decide.host_ports import PROXIED
from agent.decide.network import TABLES, name_of
from agent.net.network import run
from agent.net.tables import Table

LEGACY_TABLES = Path("/proc/net/ip_tables_names")


def read_rules() -> Rules:
    """Raises ``OSError``."""
    return {table: run("iptables", "-w", "-t", table, "-S").splitlines() for table in TABLES}


def clear(instance: str) -> None:
    """Remove an agent's chains. Raises ``OSError``."""
    Table(f"{name_of(instance)}-{PROXIED}").keep([])
    if script := mending(Wanted(name=name_of(instance)), read_rules()):
        apply(script)


def apply(script: str) -> None:
    """Raises ``OSError``."""
    run("iptables-restore", "-w", "--noflush", given=script)


def has_other_backend() -> bool:
    """Say whether Docker may have rules that this iptables does not show: legacy, or native nftables."""
    is_legacy = "legacy" in run("iptables", "--version")
    with suppress(OSError):
        if not is_legacy and "nat" in LEGACY_TABLES.read_text().split():
            return True
    with suppress(OSError):
        chains = run("nft", "list", "chains")
        return "table ip docker-" in chains or (is_legacy and "chain DOCKER " in chains)
    return False
