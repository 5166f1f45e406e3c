"""``synod stop --scale-in``, with real agents and two schedulers on virtual time."""

import pytest
import trio

from cluster.autoscaling.scaling import new_scaling, put_scaling
from tests.agent.world import CLUSTER
from tests.support.api.tenants import Refused, allowing, shared_cluster


async def service(it, name, count=3, **more):
    """Return the ids of its tasks, the oldest first."""
    team = name.partition("-")[0]
    more = more or {"desiredCount": count}
    await it.aws(team, "CreateService", serviceName=name, taskDefinition=f"{team}-f", **more)
    await trio.sleep(10)
    return alive(it, name)


def alive(it, name):
    views = it.state.service_tasks(CLUSTER, name)
    return [view.id for view in sorted(views, key=lambda view: (view.task.created_at, view.id))]


def count(it, name):
    return it.state.service(CLUSTER, name).service.desired_count


async def scale_in(it, *tasks, caller="data"):
    await it.command(caller, "StopTasks", tasks=tasks, reason="idle", scale_in=True)
    await trio.sleep(10)


async def test_the_chosen_task_goes_and_no_other_comes_or_goes(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=2) as it:
        first, *others = await service(it, "data-web", 4)
        for outcome in ("went from 4 to 3", "stays 3"):  # a repeated call lowers nothing
            await scale_in(it, first, first[:10])
            assert (alive(it, "data-web"), count(it, "data-web")) == (others, 3)
            assert f"data-web {outcome}" in str(it.notes)
        assert str(it.state.service(CLUSTER, "data-web").rollout.events).count("was scaled from 4 to 3") == 1
        async with trio.open_nursery() as nursery:
            for task in (others[0], others[0], others[1]):
                nursery.start_soon(scale_in, it, task)
        assert (alive(it, "data-web"), count(it, "data-web")) == (others[2:], 1)
        assert len(it.state.tasks(CLUSTER)) == 4


async def test_what_has_no_count_to_lower_is_refused_and_nothing_stops(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, others={"stopper": [allowing("ecs:StopTask")]}) as it:
        [web, *_], [other, *_] = await service(it, "data-web"), await service(it, "data-other")
        [daemon, *_] = await service(it, "data-d", schedulingStrategy="DAEMON")
        plain = (await it.run("data", "data-f")).id
        view = it.state.service(CLUSTER, "data-other")
        await it.here.journal.offer(put_scaling(it.state, view, new_scaling(view, 3, 5, 0.0)))
        for tasks, caller, said in [
            ((other,), "data", "its minimum is 3"),
            ((web, plain), "data", "belongs to no service"),
            ((web, other), "data", "tasks of one service"),
            ((daemon,), "data", "is a daemon"),
            ((web,), "stopper", "ecs:UpdateService"),
        ]:
            with pytest.raises(Refused, match=said):
                await scale_in(it, *tasks, caller=caller)
        assert {view.task.desired_status for view in it.state.tasks(CLUSTER)} == {"RUNNING"}
