"""Has machines prepare for a project before it is applied (``synod.apply.trials``)."""

from collections.abc import Iterator, Sequence

from cluster.kinds import Kind
from cluster.state import ClusterState
from cluster.status.preparations import PREPARING
from journal.offers import Offer, Put
from synod.apply.trials import Trial
from synod.commands.session import Session
from synod.commands.waiting import wait_showing

LEASE_S = 30.0
"""After which the requests of a command that was killed are withdrawn."""


async def run_trials(session: Session, trials: Sequence[Trial]) -> str:
    """Return why a service could not start; "" if all could."""

    def failure(state: ClusterState) -> str:
        failures = ((trial.service, trial.answer(state, asked).failure) for trial in trials)
        return next((f"service {service} could not start: {why}" for service, why in failures if why), "")

    def lines(state: ClusterState) -> Iterator[str]:
        for trial in trials:
            if not (answer := trial.answer(state, asked)).is_ready:
                yield f"{trial.service}: {answer.progress or PREPARING}"

    def is_over(state: ClusterState) -> bool:
        if (why := failure(state)) or not any(lines(state)):
            verdicts.append(why)
        return bool(verdicts)

    verdicts: list[str] = []
    async with session.journal.lease(LEASE_S) as lease:
        puts = (Put(Kind.PREPARATION.key(*trial.names), trial.request.pack(), lease.id) for trial in trials)
        asked = await session.journal.offer(Offer(tuple(puts), label="prepare for a project"))
        await wait_showing(session, is_over, lines)
    return verdicts[0]
