"""What somebody who waits for a service is told, on histories of the real scheduler."""

from dataclasses import replace

from cluster.records import LastStatus
from cluster.status.progress import Cause, cause_of, keeps_failing, task_steps
from tests.schedulers.service_world import CLUSTER
from tests.support.schedulers.traffic import settled


def test_a_task_pulls_only_where_its_definition_does_not_run_yet(monkeypatch):
    monkeypatch.setattr("cluster.status.progress.needs_container", lambda _definition: True)
    state = settled().state
    running = state.service_tasks(CLUSTER, "web")[0]
    pending = replace(running, observed=None)
    assert list(task_steps(state, [pending])) == ["pulling"]
    assert next(task_steps(state, [pending, running])) == "starting"


def test_a_failed_check_of_the_balancer_names_the_port_and_no_arn():
    world = settled()
    world.broken.add(bad := world.define())
    world.update(definition=bad)
    world.run_until(lambda: world.state.tasks(CLUSTER, last=LastStatus.STOPPED), 600)
    world.run(5)
    assert cause_of(world.state.tasks(CLUSTER, last=LastStatus.STOPPED)[0]) is Cause.BALANCER_CHECK
    why = keeps_failing(world.state, world.state.service(CLUSTER, "web"), 99)
    assert "did not answer GET / at port $SYNOD_PORT_80" in why and "arn:" not in why
