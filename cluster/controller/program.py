"""Controllers as a program, with logs, probes, metrics and heartbeats."""

import os
import random
from collections.abc import Callable, Iterable, Sequence
from functools import partial

lazy from prometheus_client import Metric

from cluster.controller import Controller
from cluster.controller.runtime import Runtime, prefixes_of
from cluster.feed import share
from journal.collector import calm_the_collector
from journal.program.monitoring import Monitoring
from journal.program.skeleton import ProgramOptions, open_program, run_with
lazy from cluster.controller.metrics import metrics_of

Metrics = Callable[[Runtime], Iterable["Metric"]]


def run(
    options: ProgramOptions,
    controllers: Sequence[Controller],
    *,
    name: str = "controller",
    metrics: Metrics = lambda _runtime: (),
) -> int:
    """Run controllers until SIGTERM or SIGINT; return the exit code. ``metrics``: besides the runtime's."""
    return run_with(name, options, partial(_run, name, controllers, metrics))


async def _run(
    name: str, controllers: Sequence[Controller], metrics: Metrics, options: ProgramOptions
) -> None:
    async with open_program(name, options) as program, program.connect() as journal:
        watched, log = program.watched, program.log
        log.info(f"{name}.started", pid=os.getpid(), controllers=",".join(it.name for it in controllers))
        watched.reasons.append(lambda: "the cluster's state is being read")
        await watched.clock.certain.wait()
        async with share(journal, also=prefixes_of(controllers)) as feed:
            calm_the_collector()
            runtime = Runtime(
                journal,
                feed,
                controllers,
                rng=random.SystemRandom(),
                wall=watched.clock.now,
                log=log,
                access=program.access,
            )
            watched.replica = lambda: feed.revision
            watched.metrics.append(partial(metrics, runtime))
            watched.reasons.pop()
            log.info(f"{name}.ready", revision=feed.revision)
            await run_watched(runtime, watched)


async def run_watched(runtime: Runtime, watched: Monitoring) -> None:
    """Run, with failing keys in the process's heartbeats and metrics, once it is known what time it is."""

    def metrics() -> Iterable[Metric]:
        return metrics_of(runtime)

    watched.metrics.append(metrics)
    watched.errors = runtime.errors
    await watched.clock.when_certain(runtime.run, watched.rounds_of)
