"""What `synod doctor` makes of programs and trial tasks. ``tests/agent/enclosed/doctor.py`` has real ones."""

from dataclasses import replace

import pytest

from agent.decide.firewall import EFFECTS
from agent.decide.paths import CUT_OFF
from agent.dns.wire import Code
from synod.doctor.facts import Trial, Work
from synod.doctor.judge_work import judge_work

TRIAL = Trial(kind="a process", resolvers=("240.53.0.1",), outside=Code.NXDOMAIN)
WORK = Work(programs=(("agent", "ok"),), log="PROGRAM.log", trials=(TRIAL, TRIAL), serves_dns=True)
SOUND = dict.fromkeys(("programs", "tasks", "names", "reach"), "ok")


def levels(work):
    findings = list(judge_work(work))
    assert all(bool(each.fix) == (each.level != "ok") for each in findings)
    assert len({each.check for each in findings}) == len(findings), "no ok beside a fault"
    return {each.check: each.level for each in findings}


@pytest.mark.parametrize(
    ("fault", "changes"),
    [
        ({}, {}),
        ({"not_placed": "it is full"}, {"tasks": "unknown"}),
        ({"not_started": "no chain"}, {"tasks": "problem"}),
        ({"not_entered": "no root"}, {"names": "unknown", "reach": "unknown"}),
        ({"outside": None}, {"names": "problem"}),
        ({"outside": Code.SERVFAIL}, {"names": "warning"}),
        ({"unknown_namespace": "shop.test"}, {"names": "problem"}),
        ({"unreachable": "10.0.0.1:80: refused"}, {"reach": "problem"}),
    ],
)
def test_one_trial_that_fails_is_not_ok(fault, changes):
    assert levels(replace(WORK, trials=(TRIAL, replace(TRIAL, **fault)))) == SOUND | changes


@pytest.mark.parametrize(
    ("why", "level"), [(CUT_OFF, "problem"), (EFFECTS["forward"], "warning"), ("disk", "ok")]
)
def test_tasks_are_not_reached_while_the_agent_says_that_other_machines_are_not(why, level):
    assert levels(replace(WORK, agent="agent", programs=(("agent", f"degraded: {why}"),)))["reach"] == level


def test_nothing_is_ok_that_was_not_tried():
    assert levels(replace(WORK, trials=(), untried=("why", "fix"))) == {"programs": "ok", "tasks": "unknown"}
    assert levels(replace(WORK, trials=(), programs=(("agent", "disk full"),))) == {"programs": "problem"}
    assert levels(replace(WORK, programs=(("agent", "degraded: x"),)))["programs"] == "warning"
    assert levels(replace(WORK, no_sandbox="AppArmor"))["sandbox"] == "warning"
