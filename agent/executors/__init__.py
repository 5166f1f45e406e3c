"""Mesos's executor API: one process, or container, that runs many tasks of a framework.

An executor is an ordinary task. The tasks inside it have claims, but no processes: for them this package is
the runtime. ``agent.features.executors`` loads it with the first executor.

* ``keeper``: the runtime of both kinds of task. ``executor``: one executor, from its start to its end.
* ``api``: its listener. ``peers``: who may call there. ``mail``: what it sends and gets through the journal.
* ``host``: what all of these need of the agent. ``stored``: a ledger on its disk.
* Pure: ``wire`` (calls, events, environment), ``ledger`` (a task's updates), ``limits`` (time and size).
"""
