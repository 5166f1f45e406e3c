"""The Mesos workload: starts and stops two masters and three frameworks in a local cluster."""

import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import trio

from cluster import offers
from cluster.feed import follow
from cluster.keys import DEFAULT_CLUSTER, Kind
from cluster.offers.frameworks import tear_down
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Share
from cluster.state import ClusterState
from cluster.update import change
from journal.client import connect
from journal.offers import Offer
from journal.security.credentials import OWN, TRUSTED
from synod.local import LocalCluster
from synod.local.dialects import dialect_endpoints
from synod.local.processes import last_lines, poll
from synod.local.state import HOST, free_ports
from tests.chaos.history.frameworks import LATE_S, OFFER_S
from tests.chaos.mesos.framework import KINDS, STOP_FILE, TASK_LOG, read_notes
from tests.chaos.mesos.judge import terminal_updates, without_terminal_update
from tests.chaos.mesos.messages import Json

MASTERS = ("mesos-1", "mesos-2")
STEADY, FLEETING, HOARDER = "steady", "fleeting", "hoarder"
TEAM, SHARE = "green", Share(maximum={"cpu": 1024})
OPTIONS = {STEADY: (), FLEETING: ("--failover-timeout", "1", "--role", TEAM), HOARDER: ("--hoard",)}
"""The command-line options of each Mesos framework. The framework ``FLEETING`` is often down for longer than
its 1 s failover timeout, so it is removed and registers again. ``HOARDER`` never answers resource offers."""
VICTIMS = (*(MASTERS[0], FLEETING, MASTERS[1], STEADY) * 8, HOARDER)
"""The order in which Mesos masters and frameworks get faults. ``HOARDER``, the framework that never answers
its resource offers, is rarely killed, so that they have time to expire."""


class FrameworkLoad:
    """Runs three Mesos frameworks against a local cluster, from ``start`` until ``finish`` or ``stop``."""

    def __init__(self, cluster: LocalCluster, folder: Path) -> None:
        self._cluster, self._folder = cluster, folder.absolute()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._ended: list[str] = []
        """An error message for each framework that exited unexpectedly."""

    def plan_masters(self) -> None:
        for name, port in zip(MASTERS, free_ports(len(MASTERS)), strict=True):
            self._cluster.set_extra(name, ["--listen", f"{HOST}:{port}"])

    def start(self) -> None:
        self._folder.mkdir()
        (self._folder / TASK_LOG).touch()
        trio.run(self._change, lambda state: offers.set_share(state, DEFAULT_CLUSTER, TEAM, SHARE))
        for name in OPTIONS:
            self._notes_file(name).touch()
            self.spawn(name)

    def spawn(self, name: str) -> None:
        masters = ",".join(url for master in MASTERS for url in dialect_endpoints(self._cluster, master))
        command = [sys.executable, "-m", "tests.chaos.mesos.framework", masters, str(self._notes_file(name))]
        if self._cluster.scheme == "https" and (identity := self._cluster.identity()):
            command += "--tls", str(identity / TRUSTED), str(identity / OWN)
        with (self._folder / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen([*command, *OPTIONS[name]], stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        process = self._processes.pop(name)
        if process.poll() is not None:
            last_line = " ".join(last_lines(self._folder / f"{name}.log", 1))
            self._ended.append(f"framework {name} has exited: {last_line}")
        process.kill()
        process.wait()

    def stop(self) -> None:
        for name in list(self._processes):
            self.kill(name)

    def _notes_file(self, name: str) -> Path:
        return self._folder / f"{name}.jsonl"

    def notes(self, *names: str) -> list[Json]:
        return [note for name in names or OPTIONS for note in read_notes(self._notes_file(name))]

    def written(self) -> list[str]:
        return (self._folder / TASK_LOG).read_text().splitlines()

    def finish(self, timeout_s: float, *, awaits_expiry: bool) -> list[str]:
        """Wait for the tasks of the framework ``STEADY`` to end, remove all frameworks, return problems.

        With ``awaits_expiry``, also check that the resource offers which ``HOARDER`` never answers expire.
        """
        problems = poll(self._unfinished, timeout_s, pause_s_max=0.2)
        if awaits_expiry and not problems:
            self.kill(STEADY)
            self.kill(FLEETING)
            problems = trio.run(self._unexpired)
        self.stop()
        if any(note["what"] == "removed" for note in self.notes(STEADY, HOARDER)):
            return ["a framework was removed within its failover timeout"]
        if not self._ended and not problems:
            trio.run(self._remove_all, timeout_s)
        return self._ended + problems

    def _unfinished(self) -> list[str]:
        if any(process.poll() is not None for process in self._processes.values()):
            return []
        notes = self.notes(STEADY)
        ran = [note["task"] for note in terminal_updates(notes) if note["uuid"]]
        if len(ran) < len(KINDS):
            return [f"only {len(ran)} tasks of framework {STEADY} have run"]
        (self._folder / STOP_FILE).touch()
        return [f"task {task} got no terminal update" for task in without_terminal_update(notes)]

    async def _unexpired(self) -> list[str]:
        hoarder = self.notes(HOARDER)[-1]["framework"]

        def held(state: ClusterState) -> set[tuple[str, str]]:
            return set(state.resource_offers(DEFAULT_CLUSTER).get(hoarder, ()))

        cluster = self._cluster
        async with connect(cluster.endpoints, **cluster.terms) as journal, follow(journal) as feed:
            with trio.move_on_after(OFFER_S):
                await feed.until(lambda state: bool(held(state)))
            first = held(feed.state)
            with trio.move_on_after(OFFER_S + LATE_S):
                await feed.until(lambda state: not first & held(state))
            late = [f"offer {'.'.join(key)} has outlived its limit" for key in first & held(feed.state)]
        return late if first else [f"framework {HOARDER} gets no offers"]

    async def _change(self, decide: Callable[[ClusterState], Offer | None]) -> None:
        cluster = self._cluster
        async with connect(cluster.endpoints, **cluster.terms) as journal, follow(journal) as feed:
            await change(journal, feed, lambda state: (decide(state), None))

    async def _remove_all(self, timeout_s: float) -> None:
        """Remove all Mesos frameworks, even those that were killed before they logged their id. Returns
        silently on timeout: the history check reports any records left behind."""

        def remove(state: ClusterState) -> Offer | None:
            names = state.records(Kind.FRAMEWORK, DEFAULT_CLUSTER)
            parts = [part for name in names if (part := tear_down(state, DEFAULT_CLUSTER, name, time.time()))]
            return offers.together(*parts) if parts else None

        def is_clear(state: ClusterState) -> bool:
            instances = state.instance_ids(DEFAULT_CLUSTER)
            holds = (at.record for id_ in instances for at in state.holds_on(DEFAULT_CLUSTER, id_).values())
            is_held = any(hold.claimant.startswith(FRAMEWORK) for hold in holds)
            return not is_held and not state.records(Kind.FRAMEWORK, DEFAULT_CLUSTER)

        cluster = self._cluster
        async with connect(cluster.endpoints, **cluster.terms) as journal, follow(journal) as feed:
            with trio.move_on_after(timeout_s):
                while not is_clear(feed.state):
                    await change(journal, feed, lambda state: (remove(state), None))
                    await feed.until(lambda state: is_clear(state) or remove(state) is not None)
