"""Each rule of the job scheduler, broken on purpose, and the test that notices."""

import inspect
import textwrap
from functools import partial

import pytest

from cluster.batch import sharing
from cluster.offers import resource_offers, shares, tasks
from schedulers import preemption
from schedulers.job import (
    appetite,
    avoid,
    backlog,
    draft,
    frameworks,
    holds,
    ledger,
    offering,
    outcomes,
    peers,
    progress,
    quotas,
    rescinding,
    room,
    steps,
    turns,
)
from schedulers.job.round import Round
from schedulers.mesos import upkeep
from tests.harness.sets import long
from tests.schedulers.job import test_busy_cluster as busy
from tests.schedulers.job import test_partitions as cut_off
from tests.schedulers.job import test_progress as jobs
from tests.schedulers.job import test_scenarios as known
from tests.schedulers.job import test_sharing as teams
from tests.schedulers.job import test_starvation as large
from tests.schedulers.job import test_storm
from tests.schedulers.mesos import test_competition as rivals
from tests.schedulers.mesos import test_lives as lives
from tests.schedulers.mesos import test_resource_offers as offered

pytestmark = pytest.mark.slow


def storm():
    for seed in range(4):  # which seed shows a bug changes with every change of the scheduler
        test_storm.test_every_attempt_has_one_outcome_and_everything_is_given_back(seed, bursts=5)


urgent = partial(known.test_one_urgent_task_takes_one_victim_though_the_scheduler_restarts, 3)
refunds = known.test_every_way_to_end_gives_the_quota_back_once
bad_machine = partial(jobs.test_one_bad_machine_cannot_fail_a_job, 1, 2)

# fmt: off
BUGS = {
    "a maximum is no condition": (shares.charging, "-UNLIMITED", "-2 * UNLIMITED",
        teams.test_racing_placements_cannot_exceed_a_maximum_and_do_not_conflict_below_it),
    "an abandoned task is refunded again": (tasks.report, "task.is_charged", "task.team",
        partial(refunds, set())),
    "abandoning ignores a report": (tasks.abandon, "expect.append(", "len(",
        teams.test_a_late_abandonment_does_not_refund_a_second_time),
    "old agents leak quota": (quotas._is_left_behind, "return view", "return False; view",
        partial(refunds, {"m0", "m1"})),
    "any priority counts between teams": (sharing.Standing.priority, "self.share.priority_max", "9_999",
        teams.test_a_claimed_priority_counts_only_within_the_team),
    "guarantees do not go first": (sharing.Standing.rank, "not self.covers(charge)", "True",
        teams.test_a_guarantee_goes_before_priority_and_priority_before_share),
    "weights are ignored": (sharing.Standing.weighted.func, " / self.share.weight", "",
        partial(known.test_shares_follow_the_dominant_resource, 2, {"a": 5, "b": 3})),
    "a guarantee covers too much": (sharing.Standing.is_within_guarantee.func, "(others,", "({},",
        teams.test_a_guarantee_of_cpu_does_not_cover_all_memory),
    "guaranteed tasks are preempted": (sharing.may_preempt, "theirs.is_within_guarantee", "False",
        teams.test_a_team_is_not_preempted_below_its_guarantee_while_another_is_over),
    "teams preempt each other for ever": (sharing.may_preempt, "theirs.plus(running.charge, -1)", "theirs",
        known.test_equal_teams_settle_on_equal_shares_and_stay_there),
    "held room is forgotten": (Round._convert, "request.unit * group[0].hold.preempts", "0", urgent),
    "two copies preempt for one task": (holds.Holds.offer, "if self._new else", "if False else",
        teams.test_copies_that_choose_different_victims_stop_only_one),
    "a hold takes no room": (shares.take_hold, "-value", "0", teams.test_freed_room_never_shows_as_free),
    "a hold goes before placements": (holds.Holds._check_untouched, "raise NextRound", "pass",
        teams.test_a_hold_does_not_take_the_room_of_a_task_that_goes_first),
    "held room does not count as used": (ledger.Ledger.__init__, "is_used=hold.preempts", "is_used=False",
        teams.test_a_team_preempts_no_more_than_its_share_while_victims_are_stopping),
    "more victims than needed": (room.Preemption._victims, "-part / len(each.tasks)", "part",
        teams.test_one_large_victim_is_better_than_two_small_ones),
    "important tasks go first": (preemption.cost_of, "each.priority", "-each.priority",
        teams.test_the_fewest_and_least_important_tasks_are_preempted),
    "a task is preempted without end": (peers.peers_of, ">= PREEMPTIONS_MAX", ">= 99",
        teams.test_a_task_that_was_preempted_often_is_left_to_finish),
    "large tasks starve": (holds.Holds.may_wait, "not self.is_overdue(request)", "True",
        known.test_a_stream_of_small_tasks_delays_a_large_one_only_so_long),
    "a hold never outlasts a task": (holds.Holds._take, "self._now - request.waiting_since", "0",
        large.test_long_tasks_do_not_starve_a_large_one),
    "holds share a machine": (holds.Holds.wait, "view.id not in taken", "True",
        large.test_two_holds_do_not_wait_for_each_other),
    "a hold blocks a preemption": (holds.Holds.wait, "view.id not in taken", "True",
        large.test_room_that_a_task_has_preempted_for_is_not_held_for_another),
    "later work takes quota that is awaited": (Round._keep_quota, "request.unit, is_used", "0, is_used",
        large.test_a_task_that_waits_for_its_teams_gpu_keeps_back_only_what_it_needs),
    "room is held beside services": (room.can_make_room, "if task.task.service", "if False",
        teams.test_no_room_is_held_on_a_machine_that_cannot_empty),
    "small tasks keep the quota": (Round._make_room, "self._keep_quota(request, turns)", "pass",
        teams.test_small_tasks_do_not_keep_a_large_one_from_its_teams_quota),
    "awaited quota stands idle": (Round._keep_quota, "ledger.lenders[request.team] = request", "pass",
        teams.test_awaited_quota_is_lent_and_taken_back_when_that_is_enough),
    "a loan is for ever": (Round._borrow, "plan, lender.claimant", "plan",
        teams.test_awaited_quota_is_lent_and_taken_back_when_that_is_enough),
    "any task borrows": (draft.JobDraft._requests, "step.preemptible and ", "",
        teams.test_awaited_quota_is_not_lent_to_tasks_that_cannot_be_stopped),
    "any task is recalled": (holds.Holds.recall, "peers.loans.get(request.claimant, ())",
        "chain(*peers.tasks.values())", teams.test_only_what_was_borrowed_is_taken_back),
    "one owner has all turns": (turns.TurnOrder.serve, "= self._next_turn\n", "= 0\n",
        teams.test_owners_take_turns_task_by_task),
    "room that is given back is planned at once": (Round._release, ">= held.hold.tasks", ">= 0",
        busy.test_room_that_one_job_gives_back_is_not_planned_for_another_before_that_is_accepted),
    "searches share their back-off": (Round._search, "search.__name__", "''",
        busy.test_room_is_held_though_it_is_free_only_in_the_round_that_refills_it),
    "a team is ranked by a served job": (Round._end_turn, "> 0", ">= 0",
        busy.test_a_job_that_has_all_its_tasks_does_not_rank_its_team),
    "a gang starts in part": (ledger.Ledger.plan, ">= request.unit", ">= 1",
        known.test_gangs_start_whole_and_are_retried_whole),
    "exit 0 after SIGTERM succeeds": (outcomes._outcome, "status.stop_code in (", "1 or 1 in (",
        known.test_a_preempted_task_that_exits_0_has_not_succeeded),
    "one attempt too many": (outcomes.following, "failures >= step.attempts", "failures > step.attempts",
        known.test_every_task_gets_exactly_its_attempts),
    "copies do not exclude each other": (draft.JobDraft.offer, "put_if(*own, status, \"\", job)",
        "put_if(*own, status, \"\", job)._replace(expect=())", storm),
    "a task is forgotten before its outcome": (tasks.forget, "if job else", "if False else",
        known.test_outcomes_outlive_the_records_of_tasks_and_go_with_their_job),
    "a clean-up does not wait": (steps.StepDraft.as_dependency, "self.has_ended", "bool(self.over)",
        jobs.test_a_failure_stops_only_what_depends_on_it_and_a_retry_runs_only_that),
    "a cancelled job goes on": (progress.Progress._decide, "job.cancellation is not None", "False",
        known.test_a_cancelled_job_starts_nothing_more),
    "a retry returns to the bad machine": (outcomes.following, "(*first.avoid, *blamed)", "()",
        jobs.test_a_retry_goes_to_another_machine),
    "a bad machine is fed": (avoid.suspected, "now < at", "False", bad_machine),
    "outputs are computed twice": (progress.Progress._compute_again, "source.record.recomputed_at or", "",
        jobs.test_lost_outputs_are_computed_again_once),
    "a dependency expires too early": (backlog.Backlog._expiring, "not self.is_awaited(source)", "True",
        jobs.test_a_job_is_kept_while_another_waits_for_it),
    "room is offered that is taken": (resource_offers.make_offer, "key = Kind",
        "return __import__('cluster.offers').offers.take_hold(cluster, instance, name, hold, at=at); Kind",
        offered.test_room_that_was_taken_meanwhile_is_not_offered),
    "an absent framework gets offers": (offering.Offering.finish, "draft.condition", "()",
        offered.test_no_offer_is_made_to_a_framework_that_has_just_left),
    "two copies both make offers": (offering.Offering.finish, "*self.parts, alone", "*self.parts",
        partial(offered.test_a_hoarder_has_a_limited_number_of_offers, 2)),
    "offers share ports": (offering.Offering._ports, "taken.update(free)", "pass",
        offered.test_offers_of_one_instance_have_ports_of_their_own_that_no_task_has),
    "offers ignore the maximum": (offering.Offering._within_quota, "at.record.left(name)", "value",
        offered.test_offers_and_tasks_together_stay_within_the_maximum),
    "offers are not cut": (offering.Offering.give, "if not is_unopposed", "if False",
        partial(offered.test_offers_are_cut_to_weighted_shares, (12,))),
    "a tenant is offered any instance": (offering.Offering._wanted, "draft.framework.confined", "False",
        offered.test_a_tenant_is_offered_only_instances_that_can_confine),
    "more room stays filtered": (frameworks.FrameworkDraft.filtered_until, "covers(at.record.amounts, room)",
        "True", offered.test_a_filter_holds_for_its_time_unless_there_is_more_room_or_it_revives),
    "a busy framework is paced": (appetite.Appetite.is_eager.fget, "return self", "return False; self",
        offered.test_a_framework_that_uses_its_offers_does_not_wait_for_the_pace),
    "a hoarder keeps its offers": (resource_offers.is_stale, ">= safe_for_s", ">= LIFETIME_S",
        rivals.test_a_hoarder_does_not_starve_another_framework),
    "any job rescinds at once": (rescinding.Rescinding._is_outranked, "> hold.priority", ">= hold.priority",
        partial(rivals.test_a_prompt_framework_keeps_its_offers_beside_a_full_queue, ("", ""))),
    "an offer counts against itself": (rescinding.Rescinding._is_outranked, "each), -1", "each), 0",
        partial(rivals.test_a_prompt_framework_keeps_its_offers_beside_a_full_queue, ("a", "b"))),
    "a framework preempts for nothing": (appetite.Appetites._hear_hold, "elif hold.preempts", "elif False",
        rivals.test_an_idle_framework_preempts_once_and_ever_more_rarely_if_it_keeps_reviving),
    "offers expose tasks to preemption": (ledger.Ledger.bare.fget, "claim, -by", "claim, -by, is_used=False",
        rivals.test_a_task_is_not_preempted_for_what_its_team_is_only_offered),
    "an executor is stopped alone": (peers.with_its_tasks, "in others", "in ()",
        rivals.test_tasks_are_preempted_with_a_reason_and_an_executor_with_its_tasks),
    "the grace alone gives an attempt up": (progress.Progress._is_overdue, " + UNREACHABLE_S_MAX", "",
        partial(cut_off.test_tasks_that_fit_nowhere_else_run_on_through_a_partition, False)),
    "a replacement needs more quota": (ledger.Ledger._with_own_quota, "if request.replaces", "if False",
        cut_off.test_a_team_at_its_maximum_replaces_tasks_with_their_own_quota),
    "replacements go first": (turns.TurnOrder.back, "head.replaces", "not head.replaces",
        cut_off.test_tasks_that_have_not_begun_get_room_first),
    "a lost master counts as a failure": (upkeep.life, "now + MASTER_LOST_S", "now",
        partial(lives.test_an_absent_framework_loses_its_offers_at_once_and_all_else_in_time, 0, False, 120)),
}
# fmt: on
DEAR = ("copies do not exclude each other", "a hoarder keeps its offers", "a framework preempts for nothing")
"""These take seconds to show."""


@pytest.mark.parametrize("name", [long(name) if name in DEAR else name for name in BUGS])
def test_a_planted_bug_is_caught(name, monkeypatch):
    function, right, wrong, notices = BUGS[name]
    source, made = textwrap.dedent(inspect.getsource(function)), {}
    assert right in source, "the rule has been rewritten: plant the bug again"
    source = "from __future__ import annotations\n" + source.replace(right, wrong, 1)
    exec(source, function.__globals__, made)
    planted = made[function.__name__]
    monkeypatch.setattr(
        function, "__code__", getattr(planted, "fget", getattr(planted, "func", planted)).__code__
    )
    with pytest.raises((AssertionError, ValueError)):
        notices()
