"""Bugs that random runs must catch: ``make sim-cluster ARGS="--plant NAME"``."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple
from unittest.mock import AsyncMock

from agent.decide.volumes import surveyed
from balancer.slots import arrange
from cluster.offers import set_share
from cluster.records import TaskDefinition, VolumeInventory
from cluster.records.jobs import Outcome
from cluster.records.pins import pinned_volumes
from cluster.records.shares import Share
from journal.offers import Offer
from schedulers.schedule.controller import ScheduleController
from schedulers.service import view


class Bug(NamedTuple):
    plant: Callable
    rule: str
    """The rule that it breaks."""
    options: str
    """Of runs that catch it soon."""


BUGS = {}


def bug(rule, options):
    def register(plant):
        BUGS[plant.__name__] = Bug(plant, rule, options)
        return plant

    return register


@bug("below-minimum", "--first 1 --work bad_release --faults")
def a_running_task_is_healthy_at_once(patch):
    patch.setattr("schedulers.service.reconcile.healthy_after", lambda *_: 0.0)


@bug("service-stuck", "--first 5 --work scale --faults power_cut")
def a_machine_is_never_lost(patch):
    patch.setattr("schedulers.losses.Losses._since", lambda *_: None)


@bug("needless-stop", "--first 2 --work long_job --faults dead_agent")
def an_agent_has_no_grace(patch):
    patch.setattr("schedulers.losses.Absences.grace_for", lambda *_: 0.0)


@bug("job-stuck", "--first 2 --work long_job --faults reboot")
def a_reboot_uses_up_an_attempt(patch):
    patch.setattr("agent.decide.machine_end.Boots.loss", lambda *_: None)


@bug("not-cancelled", "--first 1 --work cancelled_job --faults")
def an_agent_stops_nothing(patch):
    patch.setattr("agent.decide.reconcile._stop", lambda *_: None)


@bug("false-report", "--first 1 --work scale --faults power_cut")
def an_agent_is_always_connected(patch):
    patch.setattr("cluster.state.InstanceView.connected", True)


@bug("below-minimum", "--first 29 --work bad_release --faults hung_engine")
def time_alone_makes_a_task_healthy(patch):
    patch.setattr("schedulers.service.making.has_health_check", lambda _definition: True)


@bug("below-minimum", "--first 1 --work bad_release --faults")
def health_checks_are_ignored(patch):
    patch.setattr(view, "_health", lambda *_: (view.Phase.HEALTHY, None))


@bug("below-minimum", "--first 1 --work good_release --faults")
def old_tasks_stop_first(patch):
    patch.setattr("schedulers.service.rolling._leave", lambda _members, leavers, *_, **__: list(leavers))


@bug("false-report", "--first 3 --work scale --faults dead_engine")
def a_dead_engines_tasks_count_as_running(patch):
    patch.setattr("agent.decide.inspections.Inspections.fail", lambda *_: None)


@bug("service-stuck", "--first 3 --work scale --faults dead_engine")
def unseen_tasks_are_never_replaced(patch):
    patch.setattr("cluster.state.ClusterState.unseen_tasks", lambda *_: [])


@bug("needless-stop", "--first 32 --work long_job --faults dead_agent outage")
def an_outage_uses_up_the_grace(patch):
    patch.setattr("cluster.controller.outages.Outages.observe", lambda *_: None)


@bug("late-start", "--first 25 --work cancelled_job --faults power_cut")
def a_task_of_an_earlier_boot_starts_unasked(patch):
    patch.setattr("agent.decide.reconcile._awaits_journal", lambda *_: False)


@bug("no-way-back", "--first 11 --work scale --faults short_disk")
def a_backup_stops_a_writer_that_cannot_start_again(patch):
    patch.setattr("schedulers.schedule.backups._require_placeable", lambda *_: None)
    patch.setattr("cluster.fit.feasible.SERVICE_GROUP", "no group")


@bug("room-taken", "--first 1 --work crowd --faults")
def a_stopped_writers_room_is_free_for_jobs(patch):
    patch.setattr("schedulers.job.services.wanted_count", lambda _view: 0)
    patch.setattr("schedulers.schedule.backups.holding_room", lambda *_: Offer(()))


@bug("needless-stop", "--first 2 --work drain --faults hung_engine cut_link")
def a_drain_gives_up_a_pinned_task_that_is_away(patch):
    patch.setattr("schedulers.service.reconcile.volumes_of_task", lambda *_: ())


@bug("two-writers", "--first 2 --work good_release --faults")
def a_writer_is_replaced_like_any_task(patch):
    patch.setattr("schedulers.service.making.volumes_of_service", lambda *_: ())
    patch.setattr(view, "maximum_live", lambda desired, _percent: 2 * desired)


@bug("wrong-data", "--first 2 --work drain --faults power_cut")
def no_volume_is_pinned(patch):
    # Also in the agent, which would refuse the task.
    patch.setattr(pinned_volumes, "__code__", (lambda *_, **__: ()).__code__)


@bug("oversubscribed", "--first 1 --work array --faults")
def a_task_claims_no_cpu(patch):
    claim = TaskDefinition.claim
    patch.setattr(TaskDefinition, "claim", lambda *arguments: replace(claim(*arguments), cpu=1))


@bug("over-quota", "--first 1 --work array --faults")
def a_teams_maximum_is_not_stored(patch):
    patch.setattr("cluster.offers.set_share", lambda *where: set_share(*where[:-1], Share()))


@bug("release-stuck", "--first 2 --work good_release --faults")
def a_release_waits_for_ever_for_its_image(patch):
    patch.setattr("schedulers.service.preparing._ask", lambda *_: False)


@bug("no-alarm", "--first 1 --work scale --faults power_cut")
def a_lost_machine_raises_no_alarm(patch):
    patch.setattr("cluster.status.workloads.of_machine", lambda *_: ())


@bug("false-alarm", "--first 1 --work good_release --faults")
def a_good_release_raises_an_alarm(patch):
    patch.setattr("cluster.status.workloads.STARTING_S", 0.0)


@bug("job-stuck", "--first 6 --work good_release array --faults dead_disk hung_disk")
def a_dead_disk_goes_unnoticed(patch):
    patch.setattr("agent.host.folder.AgentFolder.why_unwritable", lambda _folder: "")


@bug("broken-restore", "--first 3 --work restore --faults outage")
def a_restore_gives_up_in_an_outage(patch):
    patch.setattr("agent.backups.restoring.through_outages", lambda call: call())


@bug("wrong-data", "--first 6 --work restore --faults dead_agent")
def a_partly_restored_volume_is_mounted(patch):
    patch.setattr("agent.volumes.keeper.VolumeKeeper.is_partial", lambda *_: False)
    patch.setattr("agent.volumes.keeper.surveyed", lambda _before, *rest: surveyed(VolumeInventory(), *rest))


@bug("extra-run", "--first 1 --work schedule --faults wrong_clock")
def a_wrong_clock_is_believed(patch):
    patch.setattr("journal.program.clock.agree", lambda *_: True)


@bug("schedule-stuck", "--first 1 --work schedule --faults")
def a_schedule_sets_no_timer(patch):
    reconcile = ScheduleController.reconcile
    patch.setattr(ScheduleController, "reconcile", lambda *asked: replace(reconcile(*asked), wake_at=None))


@bug("lost-request", "--first 1 --work rolling_update --faults")
def a_task_stops_before_it_has_drained(patch):
    patch.setattr("agent.decide.traffic.Traffic.draining", lambda *_: {})


@bug("wrong-target", "--first 6 --work rolling_update scale --faults")
def a_slot_stays_open_and_its_port_is_given_away(patch):
    def keeping_open(slots, wanted, ready, *rest, **options):
        opened = {slot.address for slot in slots if slot.is_open}
        return arrange(slots, wanted | opened, ready | opened, *rest, **options)

    patch.setattr("balancer.loop.arrange", keeping_open)
    patch.setattr("agent.decide.traffic.Traffic.ports", lambda _traffic: frozenset())


@bug("slow-replacement", "--first 2 --work long_job --faults dead_engine")
def lost_tasks_are_replaced_late(patch):
    patch.setattr("schedulers.losses.Losses._grace", lambda *_: 1_100.0)


@bug("no-alarm", "--first 3 --work array --faults power_cut")
def a_services_alarm_comes_late(patch):
    patch.setattr("cluster.status.workloads.BROKEN_S", 100.0)
    patch.setattr("schedulers.losses.Losses._grace", lambda *_: 150.0)


@bug("below-minimum", "--first 2 --work bad_canary --faults dead_balancer")
def a_canarys_time_runs_while_nobody_counts(patch):
    patch.setattr("schedulers.service.staging._was_counted", lambda *_: True)
    patch.setattr("schedulers.service.staging._is_unheard", lambda _making: False)


@bug("release-stuck", "--first 1 --work good_release --faults")
def no_deployment_completes(patch):
    patch.setattr("schedulers.service.rollout.Progress.complete", lambda *_, **__: None)


@bug("needless-stop", "--first 2 --work schedule --faults dead_agent")
def a_services_task_has_no_grace(patch):
    patch.setattr("schedulers.losses.Losses._grace", lambda *_: 0.0)


@bug("service-stuck", "--first 1 --work oversized_release --faults power_cut")
def a_release_without_a_place_blocks_repairs(patch):
    patch.setattr("schedulers.service.making.Making.usable_fallback", lambda *_: None)


@bug("started-twice", "--first 1 --work array --faults")
def a_finished_task_counts_as_lost(patch):
    patch.setattr("schedulers.job.outcomes._outcome", lambda *_: Outcome.LOST)


@bug("unexplained", "--first 1 --work scale --faults power_cut")
def a_lost_volume_is_called_ok(patch):
    patch.setattr("cluster.storage.volumes.Whereabouts.blocked", lambda _whereabouts: "")


@bug("job-stuck", "--first 7 --work long_job --faults dead_agent_and_engine")
def an_unseen_end_is_a_containers_own(patch):
    patch.setattr("agent.docker.restarts.Restarts._hidden_cause", AsyncMock(return_value=None))
