"""The provider's shell on a real journal and virtual time. The program is a set of machines in memory."""

import random
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cluster.controller.metrics import metrics_of
from cluster.controller.runtime import Runtime
from cluster.kinds import Kind
from cluster.pools import pool_view
from cluster.pools.providers import provider_of, providers_of
from cluster.records.pools import CapacityProvider, Machine, MachineState, PoolStatus
from cluster.records.providers import Provider
from journal.client import Journal
from journal.security.identity import Role
from schedulers.pools import provider_shell
from schedulers.pools.controller import PoolController
from schedulers.pools.provider import ProviderController
from schedulers.pools.provider_plan import PROVIDER_CALLS_MAX, START_ATTEMPTS_MAX, Timing
from schedulers.pools.provider_program import ProviderFailed
from tests.agent.world import World, world
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

TIMING = Timing(list_every_s=20.0, retry_s_max=8.0, lease_s=3.0)


class Cloud:
    """A call takes effect halfway through its second, even if its scheduler was killed before that."""

    def __init__(self, here: World) -> None:
        self.here = here
        self.machines: set[str] = set()
        self.calls: list[tuple[str, str, str]] = []
        self.broken: set[str] = set()
        self.runtimes: list[Runtime] = []
        self.running = self.most_running = 0

    async def call(self, command: Sequence[str], verb: str, told: Mapping[str, str], _s: float) -> bytes:
        name = told.get("SYNOD_MACHINE", "")
        self.calls.append((command[0], verb, name))
        if verb in self.broken:
            raise ProviderFailed(f"{verb} is broken")
        if verb == "describe":
            return b'{"cpu": 1, "memory": 2}'
        if verb == "list":
            return "".join(f"c {each}\n" for each in self.machines).encode()
        self.here.nursery.start_soon(self._change, verb, name)
        await trio.sleep(1)
        return b""

    async def _change(self, verb: str, name: str) -> None:
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        await trio.sleep(0.5)
        self.running -= 1
        (self.machines.add if verb == "start" else self.machines.discard)(name)

    def count(self, verb: str) -> int:
        return Counter(each[1] for each in self.calls)[verb]

    def scheduler(self, name: str = "one", pool: str = "p") -> trio.CancelScope:
        scope = trio.CancelScope()

        async def run() -> None:
            async with self.here.client() as journal:
                with scope:
                    controller = ProviderController({pool: [name]}, TIMING)
                    await run_controllers(journal, [controller], started=self.runtimes.append)

        self.here.nursery.start_soon(run)
        return scope

    async def put(self, name: str, state: MachineState = MachineState.REQUESTED) -> None:
        await self.here.journal.put(Kind.MACHINE.key("c", "p", name), Machine(name=name, state=state).pack())

    async def until(self, holds, names: Sequence[str] = ("m",)) -> None:
        def all_hold(state) -> bool:
            records = state.records(Kind.MACHINE, "c", "p")
            return all(name in records and holds(records[name].record) for name in names)

        await self.here.now()
        await self.here.until(all_hold)


@asynccontextmanager
async def clouded(path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cloud]:
    async with world(path) as here:
        cloud = Cloud(here)
        monkeypatch.setattr(provider_shell, "call", cloud.call)
        yield cloud


async def test_two_copies_start_and_stop_each_machine_once_and_few_at_a_time(
    tmp_path, monkeypatch, autojump_clock
):
    names = [f"m{number}" for number in range(20)]
    async with clouded(tmp_path, monkeypatch) as cloud:
        cloud.scheduler("one"), cloud.scheduler("two")
        await cloud.here.until(
            lambda state: sum(it.is_described for it in providers_of(state, "c", "p")) == 2
        )
        for name in names:
            await cloud.put(name)
        await cloud.until(lambda it: it.started_at, names)
        assert cloud.machines == set(names) and cloud.most_running == PROVIDER_CALLS_MAX
        for name in names:
            await cloud.put(name, MachineState.STOPPING)
        await cloud.until(lambda it: it.state is MachineState.GONE, names)
        assert not cloud.machines and cloud.count("start") == cloud.count("stop") == len(names)


async def test_copies_that_are_killed_at_any_time_leave_exactly_the_wanted_machines(
    tmp_path, monkeypatch, autojump_clock
):
    rng, names = random.Random(32), [f"m{number}" for number in range(12)]
    async with clouded(tmp_path, monkeypatch) as cloud:
        copies = [cloud.scheduler(), cloud.scheduler()]
        for name, state in [(it, "REQUESTED") for it in names] + [(it, "STOPPING") for it in names[::2]]:
            await cloud.put(name, MachineState(state))
            await trio.sleep(rng.random())
            copies.pop(rng.randrange(2)).cancel()
            copies.append(cloud.scheduler())
        await cloud.until(lambda it: it.started_at, names[1::2])
        await cloud.until(lambda it: it.has_ended, names[::2])
        assert cloud.machines == set(names[1::2]) and cloud.count("start") > len(names)


async def test_a_start_fails_a_few_times_and_a_stop_is_retried_until_it_works(
    tmp_path, monkeypatch, autojump_clock
):
    async with clouded(tmp_path, monkeypatch) as cloud:
        cloud.broken = {"start", "stop"}
        cloud.scheduler()
        await cloud.put("m")
        await cloud.until(lambda it: it.error == "start is broken")
        await trio.sleep(10)
        assert cloud.count("start") == START_ATTEMPTS_MAX
        await cloud.put("m", MachineState.STOPPING)
        await cloud.until(lambda it: it.error == "stop is broken")
        revision = await cloud.here.journal.revision()
        await trio.sleep(30)
        assert 4 < cloud.count("stop") < 12 and await cloud.here.journal.revision() == revision
        assert cloud.runtimes[0].errors() == ["provider c/p/m: ProviderFailed: stop is broken"]
        [errors] = (it for it in metrics_of(cloud.runtimes[0]) if it.name == "synod_controller_error")
        assert [sample.labels["error"] for sample in errors.samples] == ["ProviderFailed"]
        cloud.broken = set()
        await cloud.until(lambda it: it.has_ended and not it.error)


async def test_of_the_listed_machines_only_those_that_have_ended_are_stopped(
    tmp_path, monkeypatch, autojump_clock
):
    async with clouded(tmp_path, monkeypatch) as cloud:
        cloud.machines = {"late", "unknown", "wanted"}
        await cloud.put("late", MachineState.GONE)
        await cloud.put("wanted", MachineState.JOINED)
        await cloud.put("reclaimed", MachineState.JOINED)
        cloud.scheduler()
        await trio.sleep(3 * TIMING.list_every_s)
        assert cloud.machines == {"unknown", "wanted"} and cloud.count("stop") == 1
        await cloud.until(lambda it: it.state is MachineState.UNKNOWN, ["unknown"])
        await cloud.until(lambda it: it.is_missing == (it.name == "reclaimed"), ["wanted", "reclaimed"])


async def test_the_controller_knows_which_journal_it_follows(tmp_path, monkeypatch, autojump_clock):
    async with clouded(tmp_path, monkeypatch) as cloud:
        journal = cloud.here.journal
        await journal.put(Kind.POOL_STATUS.key("c", "p"), PoolStatus(history="earlier").pack())
        await cloud.put("m")
        await cloud.here.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_controllers, journal, [PoolController()])
            await cloud.here.until(lambda state: pool_view(state, "c", "p").status.history == journal.cluster)
            await cloud.until(lambda it: it.state is MachineState.UNKNOWN)
            nursery.cancel_scope.cancel()


async def test_a_newer_scheduler_of_other_clusters_does_not_have_the_turn(
    tmp_path, monkeypatch, autojump_clock
):
    async with clouded(tmp_path, monkeypatch) as cloud:
        bound = Provider(cpu=1, memory=1, clusters=("staging",))
        await cloud.here.journal.put(Kind.PROVIDER.key("p", "newest"), bound.pack())
        state = await cloud.here.until(lambda state: provider_of(state, "staging", "p"))
        assert not providers_of(state, "c", "p")
        cloud.scheduler()
        await cloud.put("m")
        await cloud.until(lambda it: it.started_at)


async def test_one_pools_revocations_do_not_hold_up_another_pool(tmp_path, monkeypatch, autojump_clock):
    async def slow_get(*given, real=Journal.get, **more):
        await trio.sleep(0.1)
        return await real(*given, **more)

    async with clouded(tmp_path, monkeypatch) as cloud:
        monkeypatch.setattr(Journal, "get", slow_get)
        monkeypatch.setattr(
            Journal, "credentials", SimpleNamespace(identity=SimpleNamespace(role=Role.OPERATOR))
        )
        for pool in ("p", "huge"):
            await cloud.here.journal.put(Kind.POOL.key(pool), CapacityProvider(name=pool).pack())
        for name in (f"h{number}" for number in range(60)):
            machine = Machine(name=name, state=MachineState.STOPPING)
            await cloud.here.journal.put(Kind.MACHINE.key("c", "huge", name), machine.pack())
        cloud.scheduler(pool="*")
        await cloud.here.until(lambda state: pool_view(state, "c", "huge").in_state(MachineState.GONE))
        await cloud.put("m", MachineState.STOPPING)
        await cloud.until(lambda it: it.has_ended)
        assert cloud.count("stop") < 30


async def test_a_copy_whose_program_fails_says_why_and_yields(tmp_path, monkeypatch, autojump_clock):
    async with clouded(tmp_path, monkeypatch) as cloud:

        async def call(command, verb, *rest) -> bytes:
            return b"{}" if command == ["bad"] else await cloud.call(command, verb, *rest)

        monkeypatch.setattr(provider_shell, "call", call)
        cloud.scheduler("bad")
        state = await cloud.here.until(lambda state: any(it.error for it in providers_of(state, "c", "p")))
        assert (
            "expected cpu" in providers_of(state, "c", "p")[0].error and provider_of(state, "c", "p") is None
        )
        good = cloud.scheduler("good")
        await cloud.here.until(lambda state: provider_of(state, "c", "p"))
        cloud.scheduler("bad")
        await cloud.here.until(lambda state: sum(bool(it.error) for it in providers_of(state, "c", "p")) == 2)
        await cloud.put("m")
        await cloud.until(lambda it: it.started_at)
        assert cloud.machines == {"m"}
        good.cancel()
        await cloud.here.until(lambda state: not provider_of(state, "c", "p"))


async def test_a_program_for_any_pool_costs_nothing_until_there_is_one(tmp_path, monkeypatch, autojump_clock):
    async with clouded(tmp_path, monkeypatch) as cloud:
        journal = cloud.here.journal
        cloud.scheduler(pool="*")
        before = await journal.revision()
        await trio.sleep(5)
        assert not cloud.calls and await journal.revision() == before
        await journal.put(Kind.POOL.key("p"), CapacityProvider(name="p").pack())
        await cloud.here.until(lambda state: provider_of(state, "c", "p"))
        await journal.delete(Kind.POOL.key("p"))
        await cloud.here.until(lambda state: not providers_of(state, "c", "p"))
