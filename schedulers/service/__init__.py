"""The service scheduler: keeps services in their desired state, with no leader election.

``reconcile(state, cluster, service, ...) -> Step`` is PURE, and everything it decides at once
becomes ONE offer (``offer``): the tasks it starts, the tasks it stops, the tasks whose end it takes
note of, and what is remembered of the rollout. The rules:

**Any number of copies.** Every step stands on the service's index being unchanged (a range
condition on ``cluster/<c>/service/<s>/task/``), and every step changes the index: a start puts an
entry, a stop marks its entry, a task's end deletes it. It stands on the service's record and on its
rollout record too. So the steps of one service are one sequence, whoever makes them: of two copies
that decide from the same revision one wins, and the other sees the new state and decides again.
Nothing is placed twice, no end is counted twice, no event is told twice.

**Bounds.** With D = desiredCount, never less than ``ceil(D * minimumHealthyPercent / 100)``
healthy tasks by a decision of ours, never more than ``floor(D * maximumPercent / 100)`` tasks that
take up room (PENDING, RUNNING or stopping). A task is healthy that is RUNNING on a connected instance,
and HEALTHY where its definition has a health check; without one, when it has run for a while. Behind a load
balancer its targets have to be healthy too, and that takes the place of the while.

**Order.** What leaves (an older deployment's task, one on a draining instance, one that is ill, one too
many) is replaced first and stopped when the replacement is healthy, as far as the maximum lets it; where
the maximum or the cluster has no room, older tasks are stopped down to the minimum to make some, the worst
first, and who is ill one by one. So neither a release that never gets healthy nor something that all tasks
depend on takes a service down. What is lost while a release is tried is made up for from the newest
deployment whose tasks became healthy (the ``fallback``: ``cluster.deployments.fallback``).

**Failures.** A task that ends by itself before it ran ``SHORT_RUN_S``, or before it was healthy, has failed,
and so has one that is stopped because it is ill. The delay before a deployment starts another grows with its
failures in a row, up to a limit. With the circuit breaker on, a deployment that fails as often as its
threshold says before it is complete is FAILED; with rollback, the fallback becomes PRIMARY again. An alarm
can do the same (``alarms``).

**Loss.** Tasks of an instance whose agent is away count as taking up room, and are neither healthy
nor replaced, until the grace period is over or the instance is deregistered. Then they are replaced; as
many as have a replacement are asked to stop (whenever their agent comes back it stops them), and no
longer count. The others may well run, and are wanted if they do. While no agent is there, none is lost.

Modules, all PURE: ``bounds`` (numbers), ``rolling`` (which tasks to start and stop),
``placing`` (where they go), ``preparing`` (what a machine gets before an old task stops), ``rollout``
(failures, breaker, completion), ``events`` (what people read), ``registrations`` (events of targets),
``staging`` (blue/green and canaries), ``before`` (the command before a release),
``images`` (one digest for each deployment), ``zones`` and ``moves`` (rebalancing), ``view`` (records to
members), ``making``, ``daemon``, ``reconcile``, ``offer``; ``controller`` runs them, and wakes services by
their ``references``.
``absences`` and ``secrets`` are controllers of their own.
"""
