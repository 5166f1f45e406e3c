"""The API process, which puts ``synod.api`` and ``synod.commands`` behind a listener.

* ``services``: the list of services and routes.
* ``main``: the program, with its ``metrics``.
* ``blox``, ``mesos``: the same program, serving Blox's or Mesos's API instead.

The process is stateless: any number of them may run, and any may exit at any time.
"""
