"""Relays: short tasks of an array that run one after another under one claim. PURE.

Without them a slot idles for two commits between tasks. The first task of a relay is placed like any other.
Its followers are placed beside it with no claim of their own (``JobTask.claim_of``), so capacities and quotas
count a relay once. ``agent.decide.relays`` has the agent's side: it starts followers for ``RELAY_S``, and
hands the others back. A follower that outlasts its relay gets the claim, and is then an ordinary task.

Unlike a queue at the agent, this keeps claims exact and leaves no task stuck behind a long one. Followers are
ordinary records, so logs, secrets and stops need no second path, and no agent can charge a team.
"""

from cluster import offers
from cluster.records import NetworkMode, TaskDefinition
from cluster.records.jobs import Attempt, Outcome, Step
from cluster.records.tasks import RELAY_S, RELAY_TASKS_MAX
from cluster.state import TaskView
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.job import outcomes
from schedulers.job.pending import PendingRequest
from schedulers.placement import Plan

ARRAY_TASKS_MIN = 100
"""A smaller array would gain less than a second."""
PLANNED_S = RELAY_S / 2
"""How long a relay is meant to take. The rest allows for slower tasks."""
PASS_AFTER_S = 2 * RELAY_S
"""A follower that was running when its relay ended will mostly have finished by then."""


@dataclass(slots=True)
class Pace:
    """Of the attempts of a step whose end one round records."""

    claims: int = 0
    claimed_s: float = 0.0
    successes: int = 0

    def note(self, attempt: Attempt, now: float) -> None:
        self.successes += attempt.outcome is Outcome.SUCCEEDED
        if not attempt.is_ahead and attempt.placed_at is not None:
            self.claims += 1
            self.claimed_s += max(0.0, now - attempt.placed_at)

    def followers(self, waiting: int, slots: int) -> int:
        """Return how many to place behind each new task. Relays get shorter towards the end of an array, so
        that its slots finish together."""
        if not self.claims or not self.successes:
            return 0
        in_time = int(PLANNED_S * self.successes / self.claimed_s) if self.claimed_s else RELAY_TASKS_MAX
        return max(0, min(in_time - 1, RELAY_TASKS_MAX - 1, waiting // (2 * slots)))


def allows_relays(step: Step, definition: TaskDefinition, request: PendingRequest, plan: Plan) -> bool:
    """Only CPU and memory pass from task to task: ports, GPUs, volumes and addresses wait for a report."""
    need = request.need
    return (
        step.count >= ARRAY_TASKS_MIN
        and not (step.gang or step.sequential or request.replaces or plan.alone)
        and not (need.claim.ports or need.claim.ports_udp or need.claim.resources)
        and not (need.volumes or need.networks)
        and definition.network_mode is not NetworkMode.AWSVPC
        and len(definition.container_definitions) == 1
    )


def passing_claim(holder: TaskView, follower: TaskView, now: float) -> Offer:
    """Whoever has preempted the holder wants its room, so the follower is preempted with the claim."""
    task = follower.task
    is_preempted = outcomes.asked(holder.task.stop_code, holder.task.stopped_reason) is Outcome.PREEMPTED
    if is_preempted and not follower.is_to_stop:
        code, reason = outcomes.STOPS[Outcome.PREEMPTED]
        task = offers.stopped(task, code=code, reason=holder.task.stopped_reason or reason, now=now)
    return offers.pass_claim(holder, follower, task)
