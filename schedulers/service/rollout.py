"""Tracks the progress of a service's deployments: failures, the circuit breaker, completion, events. PURE.

``Progress`` is the working copy of a rollout record during one step: what it was, and what the
step makes of it. It is written back with the step, or not at all.
"""

import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from operator import add
from typing import Any

from cluster.deployments.fallback import Trust, best_fallback, trust_in, worth_keeping
from cluster.deployments.outcomes import to_record
from cluster.deployments.revisions import rolled_back, with_primary, without_lost_groups, without_lost_names
from cluster.records import (
    Deployment,
    DeploymentRollout,
    Rollout,
    RolloutState,
    Service,
    ServiceEvent,
    service_events,
)
from cluster.records.services import BY_USER
from cluster.records.staging import Position
from cluster.state import ClusterState
from cluster.status.lifecycle import left_to_run
from journal.model.clocks import is_future
from schedulers.service import events
from schedulers.service.bounds import (
    BACKOFF_MAX_S_OF_PROJECTS,
    SHORT_RUN_S,
    Deadline,
    backoff_s,
    breaker_threshold,
    outlive_s,
)
from schedulers.service.rolling import Member, Phase

EVENT_AGAIN_S = 300.0
"""What goes on being true (no room, tasks keep failing) is told again after so long."""
EVENT_OTHER_S = 10.0
"""...and with other words of the same kind after so long: reasons may change with every commit."""

STARTED = "ECS deployment {id} in progress."
DONE = "ECS deployment {id} completed."
FAILED = "ECS deployment circuit breaker: tasks failed to start."
UNEVALUATED_AGAIN_S = 30.0
"""How often a deployment that waits for an alarm looks whether that still exists."""
ALARMED = "ECS deployment failed: alarm detected."
ALARMED_BACK = "ECS deployment alarm: rolling back to deploymentId {id}."
BACK = "ECS deployment circuit breaker: rolling back to deploymentId {id}."
EXITED = "a task exited with code {code}, and is not restarted"
ERRORS = "Deployment failed for its errors:"
TIMED_OUT = "Deployment failed: nobody continued it"
COMMAND_FAILED = "Deployment failed, because the command before it did"
_ALWAYS_ROLLED_BACK = (ERRORS, TIMED_OUT, COMMAND_FAILED, BY_USER)
OTHERWISE_BACK = "Rolling back to deploymentId {id}."
RETIRED_MAX = 5


class Progress:
    """The rollout of a service while a step is made. ``now``: seconds since the epoch."""

    def __init__(
        self, service: Service, rollout: Rollout, now: float, rng: random.Random, deadline: Deadline = add
    ) -> None:
        self.deadline = deadline
        self.service = service
        self.steady = rollout.steady
        self.unevaluated: Sequence[str] = ()
        """The alarms whose evaluation the primary needs before it is complete."""
        self.counted_to = rollout.counted_to
        self.registered = rollout.registered
        self.ran_last = rollout.ran_last
        self._warnings = rollout.warnings
        self._postponed = rollout.postponed
        self.broke = False
        """Whether the circuit breaker gave a deployment up or rolled it back in this very step."""
        self.bake_s = 0.0
        """How long the primary stays in progress when nothing else is left to do: see ``alarms``."""
        self._before = rollout
        self.preparing = rollout.preparing
        self.moves = dict(rollout.moves)
        self.unmoved_until = rollout.unmoved_until
        self._listed = service.deployments
        self._now = now
        self._rng = rng
        self._events: list[ServiceEvent] = []
        self._deployments: dict[str, DeploymentRollout] = {}
        for deployment in service.deployments:
            known = rollout.deployment(deployment.id)
            if known is not None and is_future(known.updated_at, now):  # its backoff would last as long
                known = replace(known, updated_at=now, next_attempt_at=0.0)
            self._deployments[deployment.id] = known or DeploymentRollout(
                id=deployment.id,
                rollout_state_reason=STARTED.format(id=deployment.id),
                updated_at=deployment.created_at,
                pins_images=True,
            )

    @property
    def primary(self) -> Deployment:
        return self.service.deployments[0]

    def of(self, deployment: str) -> DeploymentRollout | None:
        return self._deployments.get(deployment)

    @property
    def current(self) -> DeploymentRollout:
        return self._deployments[self.primary.id]

    @property
    def fallback(self) -> Deployment | None:
        """The deployment that makes up for lost tasks, while the primary is not complete. One that never had
        a healthy task does so only for a primary that does worse: else it would hold up its own repair."""
        if self.current.rollout_state is RolloutState.COMPLETED:
            return None
        least = Trust.RAN if self.stalled or self.keeps_failing else Trust.FAILING
        return best_fallback(self._older(), self.service.desired_count, least)

    @property
    def keeps_failing(self) -> bool:
        """Whether the primary has failed as often as trips a circuit breaker, even if it has none."""
        breaker = self.service.deployment_configuration.deployment_circuit_breaker
        return self.current.failed_tasks >= breaker_threshold(self.service.desired_count, breaker)

    @property
    def outlive_s(self) -> dict[str, float]:
        """How long a task has to run at least before it is healthy, by deployment."""
        return {known.id: known.outlive_s for known in self._deployments.values()}

    def rollout(self) -> Rollout:
        """Return the record as this step leaves it."""
        kept = tuple(self._deployments[d.id] for d in self.service.deployments)
        # What is still lacking after the step counts as its newest event: ``why_unplaced`` looks there.
        added = tuple(sorted(self._events, key=lambda event: events.UNABLE in event.message))[::-1]
        listed = self.service.deployments
        dropped = [one for one in self._listed if all(one.id != it.id for it in listed)]
        return replace(
            self._before,
            deployments=kept,
            events=service_events(added, self._before.events) if added else self._before.events,
            steady=self.steady,
            counted_to=self.counted_to,
            registered=self.registered,
            retired=self._retired(dropped),
            outcomes=to_record((*listed, *dropped), self.of, self._before.outcomes) if listed else (),
            ran_last=self.ran_last,
            moves=self.moves,
            preparing=self.preparing,
            warnings=self._warnings,
            postponed=self._postponed,
            unmoved_until=self.unmoved_until,
        )

    def _retired(self, dropped: Sequence[Deployment]) -> tuple[Deployment, ...]:
        if not self.service.deployments:
            return ()
        desired = self.service.desired_count
        good = (one for one in dropped if trust_in(self._deployments[one.id], desired) is Trust.GOOD)
        by_release: dict[object, Deployment] = {}  # restarts of one release must not push the others out
        for one in (*good, *self._before.retired):
            by_release.setdefault(one.release, one)
        return tuple(by_release.values())[:RETIRED_MAX]

    # -- events ---------------------------------------------------------------------

    def tell(self, message: str) -> None:
        event_id = f"{self._rng.getrandbits(128):032x}"
        shown = "-".join((event_id[:8], event_id[8:12], event_id[12:16], event_id[16:20], event_id[20:]))
        message = events.shortened(message)
        self._events.append(ServiceEvent(id=shown, created_at=self._now, message=message))

    def tell_again(self, message: str, kind: str, *, is_buried: bool = False) -> float | None:
        """Tell of something that goes on being true, but not too often; return when it may be told again.

        ``kind``: a piece of the text that all events of its kind have. ``is_buried``: later events make the
        last one look outdated.
        """
        message = events.shortened(message)
        last = next((event for event in self._before.events if kind in event.message), None)
        if last is not None:
            is_known = last.message == message and not is_buried
            due = last.created_at + (EVENT_AGAIN_S if is_known else EVENT_OTHER_S)
            if self._now < due:
                return due
        self.tell(message)
        return None

    def warn(self, warnings: tuple[str, ...]) -> float | None:
        """Announce each warning when it begins to hold, and again with each new deployment.

        One that comes and goes, as with a balancer that keeps restarting, must not push out other events:
        it is postponed. Return when the next of those is due.
        """
        is_new, count = self._before.deployment(self.primary.id) is None, len(self._events)
        announced, postponed = set(self._warnings) - set(self._postponed), {}
        for warning in warnings:
            message = events.warning(self.service.service_name, warning)
            if is_new:
                self.tell(message)
            elif warning not in announced and (due := self.tell_again(message, events.shortened(message))):
                postponed[warning] = due
        if len(self._events) > count:
            self.steady = False  # announced again: scripts look for it in the newest event
        self._warnings, self._postponed = warnings, tuple(postponed)
        return min(postponed.values(), default=None)

    def tell_unhealthy(self, tasks: Sequence[str], how: str) -> float | None:
        """Tell that these tasks fail their health checks, unless the last event of that kind named them all;
        return when it may be told again."""
        told = (event.message for event in self._before.events if how in event.message)
        last = next(told, "")
        named = tasks[: events.TASKS_NAMED_MAX]
        if all(task in last for task in named):
            return None
        return self.tell_again(events.unhealthy(self.service.service_name, tasks, how), how)

    def tell_stopped_ill(self, tasks: Sequence[str], how: str) -> None:
        """Tell of those that failed their health checks and were not named yet."""
        told = [event.message for event in (*self._events, *self._before.events)]
        told = [message for message in told if how in message]
        untold = [task for task in tasks if not any(task in message for message in told)]
        if untold:
            self.tell(events.unhealthy(self.service.service_name, untold, how))

    # -- what tasks show of their deployments -----------------------------------------

    def observe(self, members: Sequence[Member]) -> None:
        """Note which deployments have tasks that run or are healthy. Superseded ones count, too."""
        phases = {(member.deployment, member.phase) for member in members if member.is_running}
        running = {deployment for deployment, _ in phases}
        for name in running & self._deployments.keys():
            known = self._deployments[name]
            if not known.was_healthy:
                was_healthy = (name, Phase.HEALTHY) in phases
                was_running = was_healthy or (name, Phase.UNHEALTHY) not in phases
                self._update(name, was_running=was_running, was_healthy=was_healthy)

    def pin(self, deployment: str, digests: Mapping[str, str]) -> None:
        """Record image digests that a deployment did not have yet."""
        deployments = tuple(
            replace(one, image_digests={**digests, **one.image_digests}) if one.id == deployment else one
            for one in self.service.deployments
        )
        self.service = replace(self.service, deployments=deployments)

    def change_primary(self, **changes: Any) -> None:
        self.service = with_primary(self.service, **changes)

    def withdraw_primary(self) -> None:
        """Forget a deployment that would change nothing, and has had no task."""
        self._listed = tuple(one for one in self._listed if one.id != self.primary.id)
        self.service = replace(self.service, deployments=self.service.deployments[1:])

    # -- Compose's order and restarts ---------------------------------------------------

    def release(self) -> None:
        """What the primary starts after is ready."""
        self._update(self.primary.id, is_released=True)

    def ends_for_good(self, deployment: str, task: str, exit_code: int | None) -> bool:
        """Take note of a task that ended by itself; say whether the restart rule leaves it at that."""
        rule, known = self.service.restart, self._deployments.get(deployment)
        if rule is None or known is None or exit_code is None or not self.service.is_replica:
            return False
        if exit_code == 0:
            self._update(deployment, succeeded=known.succeeded + 1, failed_tasks=0, next_attempt_at=0.0)
        elif rule.retries is None:
            return False
        elif known.retried < rule.retries * self.service.desired_count:
            self._update(deployment, retried=known.retried + 1)
            return False
        else:
            self._update(deployment, given_up=known.given_up + 1, exit_code=exit_code)
        self.tell(events.not_restarted(self.service.service_name, task, exit_code))
        return True

    def forget_ends(self) -> None:
        """Count no more ends than tasks are desired, so that scaling up starts some; none without a rule."""
        known, most = self.current, self.service.desired_count if self.service.restart else 0
        if known.succeeded + known.given_up > most:
            succeeded = min(known.succeeded, most)
            self._update(known.id, succeeded=succeeded, given_up=most - succeeded)

    def fail_on_exit(self, members: Sequence[Member]) -> None:
        """Give the primary up if a task of it was, and it would replace others or has nothing left to run."""
        known = self.current
        if not known.given_up or known.rollout_state is not RolloutState.IN_PROGRESS:
            return
        replaces = any(member.active and member.deployment != known.id for member in members)
        if replaces or not left_to_run(self.service.desired_count, known):
            breaker = self.service.deployment_configuration.deployment_circuit_breaker
            reason = FAILED if breaker and breaker.enable else EXITED.format(code=known.exit_code)
            self._set(known.id, RolloutState.FAILED, reason)
            self.tell(events.failed(self.service.service_name, known.id))

    @property
    def wanted(self) -> int:
        """How many tasks a replica service should have. A failed release takes none from the one before."""
        known = replace(self.current, given_up=0) if self.stalled else self.current
        return left_to_run(self.service.desired_count, known)

    def may_run_again(self, deployment: str, members: Sequence[Member], *, is_unstartable: bool) -> bool:
        """Say whether an older deployment may get new tasks. Under a restart rule, only while it still has
        some and none has ended for good: the migration of an earlier release must not run again. It needs no
        task if the primary ``is_unstartable`` and no other release has run since."""
        known = self._deployments[deployment]
        has_tasks = any(member.active and member.deployment == deployment for member in members)
        is_latest = has_tasks or (is_unstartable and self.ran_last == deployment)
        return self.service.restart is None or (is_latest and not known.succeeded + known.given_up)

    # -- failures -------------------------------------------------------------------

    def ended(self, deployment: str, ran_s: float) -> None:
        """A task of it ended by itself: others are not healthy before they have run for longer."""
        known = self._deployments.get(deployment)
        if known is not None and outlive_s(ran_s) > known.outlive_s:
            self._update(deployment, outlive_s=outlive_s(ran_s))

    def failed_tasks(self, deployment: str, count: int, reason: str) -> None:
        """Take note of ``count`` tasks of a deployment that failed."""
        known = self._deployments.get(deployment)
        if known is None or count == 0:
            return
        failures = known.failed_tasks + count
        wait_s = backoff_s(failures, self.service.desired_count)
        if self.service.project:
            wait_s = min(wait_s, BACKOFF_MAX_S_OF_PROJECTS)
        self._update(
            deployment,
            failed_tasks=failures,
            next_attempt_at=self._now + wait_s,
            updated_at=self._now,
            last_failure=events.shortened(reason),
        )
        if deployment == self.primary.id:
            self.tell_again(events.inconsistent(self.service.service_name, reason), "unable to consistently")

    def ran_well(self, deployment: str) -> None:
        """A task of it ran long enough: what fails next is not in a row with what failed before."""
        known = self._deployments.get(deployment)
        if known is not None and known.failed_tasks:
            self._update(deployment, failed_tasks=0, next_attempt_at=0.0)

    def runs(self, deployment: str, since: float) -> float | None:
        """A healthy task of it runs ``since``. Return when that shows that the deployment is well again.

        None if it is, or if it shows nothing: what ran before the last failure does not.
        """
        known = self._deployments.get(deployment)
        if known is None or not known.failed_tasks or since < known.updated_at:
            return None
        breaker = self.service.deployment_configuration.deployment_circuit_breaker
        resets = breaker is None or breaker.reset_on_healthy_task is not False
        if known.rollout_state is RolloutState.COMPLETED:
            if self._now < since + SHORT_RUN_S:
                return since + SHORT_RUN_S
        elif known.rollout_state is RolloutState.FAILED or not resets:
            return None
        self.ran_well(deployment)
        return None

    def ignore_alarms(self, firing: str) -> None:
        self._update(self.primary.id, ignores_alarms=True)
        self.tell(events.alarms_ignored(self.service.service_name, self.primary.id, firing))

    def fail_on_alarms(self, firing: Sequence[str]) -> None:
        self.broke = True
        self._set(self.primary.id, RolloutState.FAILED, ALARMED)
        self._update(self.primary.id, triggered_alarms=tuple(firing))
        self.tell(events.alarmed(self.service.service_name, self.primary.id, firing))

    def give_up(self, reason: str) -> None:
        """``reason`` begins with one of ``_ALWAYS_ROLLED_BACK``."""
        self.broke = True
        self._set(self.primary.id, RolloutState.FAILED, reason)
        self.tell(
            events.of_deployment(self.service.service_name, self.primary.id, reason[0].lower() + reason[1:])
        )

    def move_to(self, position: Position, deployment: str = "") -> None:
        self._update(deployment or self.primary.id, position=position)

    def end_staging(self, deployment: str) -> None:
        listed = (
            replace(one, staging=None) if one.id == deployment else one for one in self.service.deployments
        )
        self.service = replace(self.service, deployments=tuple(listed))

    def begin_baking(self) -> None:
        self._update(self.primary.id, baking_since=self._now)

    def break_circuit(self, state: ClusterState, cluster: str) -> None:
        """Give the primary up if its circuit breaker says so; make the fallback PRIMARY again if it is to be
        rolled back, now or as soon as there is one."""
        configuration, current = self.service.deployment_configuration, self.current
        breaker = configuration.deployment_circuit_breaker
        is_in_progress = current.rollout_state is RolloutState.IN_PROGRESS
        if breaker and breaker.enable and is_in_progress and self.keeps_failing:
            self.broke = True
            self._set(current.id, RolloutState.FAILED, FAILED)
            self.tell(events.failed(self.service.service_name, current.id))
        # Nothing has tripped if a user stopped it.
        tripped = {FAILED: breaker, ALARMED: configuration.alarms}.get(self.current.rollout_state_reason)
        is_asked = self.current.rollout_state_reason.startswith(_ALWAYS_ROLLED_BACK)
        rolls_back = is_asked or (tripped and tripped.enable and tripped.rollback)
        back = self.fallback if self.stalled and rolls_back else None
        if back is None:
            return
        if (
            tripped and tripped is configuration.alarms
        ):  # healthy tasks prove nothing here: only a bake time does
            baked = (one for one, known in self._older() if known.rollout_state is RolloutState.COMPLETED)
            back = next(baked, back)
        self.broke = True
        restored = rolled_back(self.service, back, self._now)
        restored, lost_groups = without_lost_groups(state, self.service, restored)
        self.service, lost_names = without_lost_names(state, cluster, self.service, restored)
        known = self._deployments[back.id]
        was_healthy = known.was_healthy or known.rollout_state is RolloutState.COMPLETED
        self._update(back.id, failed_tasks=0, next_attempt_at=0.0, was_healthy=was_healthy)
        reason = OTHERWISE_BACK if is_asked else ALARMED_BACK if tripped is configuration.alarms else BACK
        self._set(back.id, RolloutState.IN_PROGRESS, reason.format(id=back.id))
        self.tell(events.rolling_back(self.service.service_name, back.id))
        if lost := lost_groups + lost_names:
            self.tell(events.not_restored(self.service.service_name, lost))

    def _older(self) -> list[tuple[Deployment, DeploymentRollout]]:
        return [(one, self._deployments[one.id]) for one in self.service.deployments[1:]]

    def _update(self, deployment: str, **changes: Any) -> None:
        self._deployments[deployment] = replace(self._deployments[deployment], **changes)

    def _set(self, deployment: str, state: RolloutState, reason: str) -> None:
        self._update(deployment, rollout_state=state, rollout_state_reason=reason, updated_at=self._now)

    # -- the end of a rollout ---------------------------------------------------------

    @property
    def stalled(self) -> bool:
        """Whether the primary was given up and nothing takes its place."""
        return self.current.rollout_state is RolloutState.FAILED

    def complete(self) -> float | None:
        """Everything is as it should be: say so, once, and drop the deployments that are over.

        A service of which tasks have failed lately is not steady yet, nor one that bakes: return when it is.
        """
        if self.stalled:
            return None
        name = self.service.service_name
        current = self.current
        if self.primary.staging is not None:  # it has baked beside the old release
            self.change_primary(staging=None)
        elif self.bake_s and (baked_at := self._bake()) > self._now:
            return baked_at
        elif self.awaits_alarms():
            return self._now + UNEVALUATED_AGAIN_S
        if len(self.service.deployments) > 1:
            self.service = replace(self.service, deployments=self.service.deployments[:1])
        if current.rollout_state is RolloutState.IN_PROGRESS:
            self._set(current.id, RolloutState.COMPLETED, DONE.format(id=current.id))
            self._update(current.id, failed_tasks=0, next_attempt_at=0.0)
            self.tell(events.completed(name, current.id))
        elif current.failed_tasks:
            steady_at = current.updated_at + SHORT_RUN_S
            if self._now < steady_at:
                return steady_at
            self.ran_well(current.id)
        if not self.steady:
            self.steady = True
            self._update(current.id, outlive_s=0.0)
            self.tell(events.steady(name))
        return None

    def awaits_alarms(self) -> bool:
        """Say whether a bake time that is over goes on, until an alarm has been evaluated."""
        for alarm in self.unevaluated[:1]:
            message = events.unevaluated(self.service.service_name, self.primary.id, alarm)
            self.tell_again(message, message)
        return bool(self.unevaluated)

    def _bake(self) -> float:
        """Begin the bake time unless it has begun; return when it ends."""
        since = self.current.baking_since
        if since is None or is_future(since, self._now):
            since = self._now
            self._update(self.primary.id, baking_since=since)
            self.tell(events.baking(self.service.service_name, self.primary.id, self.bake_s))
        return self.deadline(since, self.bake_s)

    def drop_superseded(self, occupied: set[str]) -> None:
        """Drop deployments that have no task and that nothing will ever be rolled back to.

        Those to fall back on stay until the primary is complete, and so does one that was
        given up: people are to see that.
        """
        needed = occupied | worth_keeping(self._older(), self.service.desired_count)
        kept = tuple(
            d
            for i, d in enumerate(self.service.deployments)
            if i == 0 or d.id in needed or self._deployments[d.id].rollout_state is RolloutState.FAILED
        )
        if len(kept) < len(self.service.deployments):
            self.service = replace(self.service, deployments=kept)
