"""Keeps the nftables tables of ``agent.decide.host_ports`` and ``private_ports``. Everything here blocks."""

from contextlib import suppress

from agent.decide.host_ports import table_script
from agent.net.network import run


class Table:
    """One table. It outlives the agent."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._rules: list[str] | None = None
        """Those that were loaded last. None: an earlier agent may have left some."""

    def keep(self, rules: list[str]) -> None:
        """Load rules that have changed or are gone; without any, delete the table. Raises ``OSError``."""
        if rules == self._rules and (not rules or self._has_rules()):
            return
        try:
            run("nft", "-f", "-", given=table_script(self._name, rules))
        except OSError:
            if rules or self._rules:  # otherwise the machine may well have no nft
                raise
        self._rules = rules

    def _has_rules(self) -> bool:
        with suppress(OSError):
            listed = run("nft", f"list table inet {self._name}")
            return "dport" in listed or "iifname" in listed
        return False
