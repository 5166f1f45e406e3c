"""Bugs that random runs must catch: ``make sim-cluster ARGS="--plant NAME"``."""

from collections.abc import Callable
from typing import NamedTuple


class Bug(NamedTuple):
    plant: Callable
    rule: str
    """The rule that it breaks."""
    options: str
    """Of a run that catches it."""


BUGS = {}


def bug(rule, options):
    def register(plant):
        BUGS[plant.__name__] = Bug(plant, rule, options)
        return plant

    return register


@bug("below-minimum", "--seed 1 --work bad_release --faults")
def a_running_task_is_healthy_at_once(patch):
    patch.setattr("schedulers.service.view.healthy_after", lambda *_: 0.0)


@bug("service-stuck", "--seed 4 --work scale --faults power_cut")
def a_machine_is_never_lost(patch):
    patch.setattr("schedulers.losses.Losses._since", lambda *_: None)


@bug("needless-stop", "--seed 1 --work long_job --faults dead_agent")
def an_agent_has_no_grace(patch):
    patch.setattr("schedulers.losses.Absences.grace_for", lambda *_: 0.0)


@bug("job-stuck", "--seed 1 --work long_job --faults reboot")
def a_reboot_uses_up_an_attempt(patch):
    patch.setattr("agent.decide.machine_end.Boots.loss", lambda *_: None)


@bug("not-cancelled", "--seed 1 --work cancelled_job --faults")
def an_agent_stops_nothing(patch):
    patch.setattr("agent.decide.reconcile._stop", lambda *_: None)


@bug("false-report", "--seed 1 --work scale --faults power_cut")
def an_agent_is_always_connected(patch):
    patch.setattr("cluster.state.InstanceView.connected", True)
