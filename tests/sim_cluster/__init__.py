"""``make sim-cluster``: real nodes, agents, schedulers, balancers and the API on virtual time.

``run`` draws ``work``, ``restores`` and ``faults`` from a seed, and applies them to a ``site`` of
``machine``s and ``servers``. The models are ``engine``, ``haproxy``, ``restic``, ``network`` and ``host``.
``judge`` and ``reports`` have the checkers, and ``planted`` the bugs that they must catch.
``scenario`` directs a run by hand.

A rule is violated if:

* ``oversubscribed``: a machine runs more CPU units than it has.
* ``over-quota``: a team runs more CPU units than its maximum.
* ``started-twice``, ``late-start``: a task starts again, or after a boot long after its job was cancelled.
* ``two-writers``, ``wrong-data``: a volume's writer starts beside another, or without the earlier ones' data.
* ``needless-stop``: a task is stopped unasked, and its machine was not away for a grace.
* ``below-minimum``: a stop leaves a service fewer good tasks than ``minimumHealthyPercent``.
* ``no-way-back``: a volume's writer was stopped, and its machine starts no other.
* ``room-taken``: a job gets the room of a writer that was stopped for a backup or a release.
* ``slow-replacement``: ten minutes after the last fault, a service lacks a task for which there is room.
* ``broken-restore``: a restore on a working machine deletes the data and then fails.
* ``lost-request``, ``wrong-target``: a release stops a task that HAProxy uses, or leaves it none; a request
  reaches another service.
* ``extra-run``: a schedule runs more often than it was due.
* ``false-report``: for three minutes, a service that lacks tasks is called steady, or is said to run more
  than it does.
* ``unexplained``: for three minutes, a writer waits for its machine and ``volume list`` does not say so.
* ``no-alarm``: a service without tasks, or a failed machine, disk, node or scheduled run, has no alarm after
  three minutes; a service, a minute after the journal knows. A release gets ten more.
* ``false-alarm``: an alarm comes before any fault, outlasts all, or outlasts its machine's by three minutes.
* ``service-stuck``, ``release-stuck``, ``job-stuck``, ``schedule-stuck``, ``not-cancelled``: a request that
  can be met is not, within 20 minutes.
"""
