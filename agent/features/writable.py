"""Notices a disk that has died or hangs. An idle agent writes nothing, and would go on taking tasks."""

import trio

from agent.features import Feature

PROBE_S, AGAIN_S = 30.0, 5.0
HUNG_S = 60.0


class Writable(Feature):
    async def run(self) -> None:
        while True:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._report_hang)
                # Never a second probe beside one that hangs: each would keep a thread.
                why = await trio.to_thread.run_sync(
                    self.context.folder.why_unwritable,
                    abandon_on_cancel=True,
                    limiter=trio.CapacityLimiter(1),
                )
                nursery.cancel_scope.cancel()
            self.context.agent.set_unwritable(why)
            await trio.sleep(AGAIN_S if why else PROBE_S)

    async def _report_hang(self) -> None:
        await trio.sleep(HUNG_S)
        self.context.agent.set_unwritable(f"a write to agent directory {self.context.folder.path} hangs")
