import sys

from cluster import keys, offers, records
from cluster.controller import Controller, Result, program


class TimeLimit(Controller):
    name = "time-limit"
    kinds = (keys.Kind.TASK,)

    def keys(self, context):
        return [(name, task.id) for name in context.state.clusters for task in context.state.tasks(name)]

    def keys_for(self, context, changed):
        return [(changed.cluster, changed.task)]

    def reconcile(self, context, key):
        view = context.state.task(*key)
        if view is None or view.stopped or view.task.service or view.task.desired_status == "STOPPED":
            return Result()
        deadline = view.task.created_at + float(sys.argv[2])
        if context.now < deadline:
            return Result(wake_at=deadline)
        task = view.cluster, view.instance, view.id, view.task, view.desired.revision
        code = records.StopCode.USER_INITIATED
        return Result([offers.stop(*task, code=code, reason="Time limit exceeded", now=context.now)])


sys.exit(program.run(program.ProgramOptions(endpoints=tuple(sys.argv[1].split(","))), [TimeLimit()]))
