"""A model of HAProxy with steady clients, for ``balancer.haproxy.Haproxy`` and the balancer's meter."""

import re
from math import ceil

import trio

from balancer.counts import Counts, added
from balancer.haproxy import Running
from balancer.slots import Slot
from synod.testing.sim.determinism import sleep

ROUND_S, REQUESTS = 4, 200
REQUEST_S = 3
"""A slot has sessions for so long after it was closed."""
_ROUTE = re.compile(r"use_backend g-(\S+) if {[^}]*}(?: { rand\((\d+)\) lt (\d+) })?( { nbsrv)?")
_SERVER = re.compile(r"server (s\d+) (\S+):(\d+) \S+ \S+( disabled)?")


class Haproxy:
    """``listening_at`` returns the container at an address. ``observe`` hears who has answered, or None."""

    def __init__(self, listening_at, observe):
        self._listening_at, self._observe = listening_at, observe
        self._structure, self._routes, self._slots = "", [], {}
        self._busy_until = {}
        self.totals = {}

    def is_using(self, container):
        slots = ((group, slot) for group in self._slots for slot in self._slots[group].values())
        return any(
            (slot.is_open or self._sessions(group, slot)) and self._listening_at(slot.address) is container
            for group, slot in slots
        )

    async def take_requests(self):
        while True:
            await sleep(ROUND_S)
            left = REQUESTS
            for group, whole, weight, needs_targets in self._routes:
                addresses = (slot.address for slot in self._slots[group].values() if slot.is_open)
                targets = list(filter(None, map(self._listening_at, addresses)))
                if left and (targets or not needs_targets):
                    count = ceil(left * int(weight) / int(whole)) if whole else left
                    self._answer(group, targets, count)
                    left -= count

    def _answer(self, group, targets, count):
        for target in targets or [None]:
            self._observe(target)
        errors = sum(count // len(targets) for target in targets if target.answers_with_errors())
        counts = Counts(requests=count, target_5xx=errors, own_5xx=0 if targets else count)
        self.totals = added(self.totals, {group: counts})

    def _sessions(self, group, slot):
        return int(trio.current_time() < self._busy_until.get((group, slot.address), 0))

    def _shown(self, group, slot):
        if slot.is_open:
            return slot._replace(status="UP" if self._listening_at(slot.address) else "DOWN")
        return slot._replace(sessions=1) if self._sessions(group, slot) else slot

    # -- what the balancer calls --------------------------------------------------------------

    def runs(self):
        return bool(self._structure)

    async def look(self):
        slots = {
            group: [self._shown(group, slot) for slot in by_name.values()]
            for group, by_name in self._slots.items()
        }
        return Running(self._structure, {80} if self._routes else set(), slots)

    async def serve(self, config):
        await sleep(0.2)
        self._structure, self._routes, self._slots = config.structure, _ROUTE.findall(config.text), {}
        for section in config.text.split("\nbackend g-")[1:]:
            self._slots[section.split()[0]] = {
                name: Slot(name, (host, int(port)), not is_disabled)
                for name, host, port, is_disabled in _SERVER.findall(section)
            }

    async def change(self, group, slots):
        for slot in slots:
            self._slots[group][slot.name] = Slot(slot.name, slot.address, slot.is_open)
            if not slot.is_open:
                self._busy_until[group, slot.address] = trio.current_time() + REQUEST_S

    async def lingering(self):
        return []

    async def _ignore(self, *_):
        pass

    admit = cut = read = _ignore
    write = keep_clients = lambda *_: None
