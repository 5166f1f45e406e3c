"""The schedulers: controllers (``cluster.controller``) that decide where tasks run.

* ``placement``: which instance takes a task, and why another does not. PURE.
* ``run_task``: places tasks once, one offer a task, and follows them. ``dry_run``: what that would do. PURE.
* ``service``: keeps services at what people want of them. ``job``: all that waits for room.
* ``schedule``: what is due at a time. ``names``: service discovery.
* ``sdk``: for third-party schedulers.
* ``main``: the program, and the list of its controllers; ``metrics``.

Any number of schedulers may run at once, with no election: conflicts sort it out.
"""
