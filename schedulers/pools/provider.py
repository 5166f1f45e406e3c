"""Controller of ``synod scheduler --provider``. It imports its I/O shell only once it has a pool to serve."""

from collections.abc import Iterable, Mapping, Sequence

from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.keys import Kind
from schedulers.pools.provider_plan import PROVIDER_CALLS_MAX, Timing, served_pools
lazy from schedulers.pools.provider_shell import ProviderShell


class ProviderController(Calling):
    """Decides nothing: its shell makes the world match the records of the pools' controller."""

    name = "provider"
    kinds = (Kind.CLUSTER, Kind.INSTANCE, Kind.POOL, Kind.POOL_STATUS, Kind.MACHINE, Kind.PROVIDER)

    def __init__(self, commands: Mapping[str, Sequence[str]], timing: Timing | None = None) -> None:
        self.commands, self.timing = commands, timing or Timing()
        backoff_s = self.timing.retry_s, self.timing.retry_s_max
        self.runner = Runner(team_calls_max=PROVIDER_CALLS_MAX, backoff_s=backoff_s)
        """Its keys are (pool,) and ``Host``. Each pool counts as a team."""
        self._shell: ProviderShell | None = None

    def keys(self, context: Context) -> Iterable[Key]:
        return [("all",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        served = served_pools(context.state, self.commands)
        for pool in sorted(served):
            self.runner.add((pool,))
        if self._shell is not None:
            self._shell.dispatch(served)
        return Result()

    async def shell(self, surroundings: Surroundings) -> None:
        await self.runner.needed.wait()

        self._shell = ProviderShell(self.commands, self.timing, surroundings, self.runner)
        await self._shell.run()
