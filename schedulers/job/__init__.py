"""The job scheduler: one queue for all work that waits for capacity.

``docs/reference/scheduling.md`` has its rules.

A round decides for a whole cluster, and makes one offer for each job that moves on: the outcomes of its
attempts together with the tasks that start next. That offer is conditional on the job's status record, so any
number of copies may run, and no attempt starts or ends twice.

What waits (all PURE):

* ``pending``: requests for tasks that could start now, whoever they belong to.
* ``draft``: the next move of one job. ``progress``: its outcomes, stops and end. ``steps``: which tasks are
  ready. ``outcomes``: how an attempt ended, and what follows. ``avoid``: bad machines. ``collect``: expiry.
  ``frontier``: the steps of a large job that matter now. ``relays``: short tasks that share a claim.
* ``runs``: queued runs. ``services``: tasks that services lack, for which room is left or made.
* ``frameworks``: Mesos frameworks. ``appetite``: what each seems to want.
* ``backlog``: all requests of a cluster, kept up to date at the cost of what has changed.

Who gets room (all PURE):

* ``turns``: the order. ``round``: places tasks in that order. ``ledger``: what it has given so far.
* ``room``: which tasks to preempt, and where to hold room. ``holds``: the offers for that. ``peers``: the
  tasks that could be preempted. ``loans``: which to stop that have borrowed quota.
* ``offering`` makes resource offers, and ``rescinding`` takes them back.
* ``why``: what waits and why, computed when asked.

``triggers`` (PURE) checks a job that a schedule or a rule is about to start.
``controller`` runs the rounds. ``quotas`` gives back what agents' reports have left charged.
"""
