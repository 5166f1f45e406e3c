"""Clients of the agent.

* ``reach``, ``ask``: a connection to one agent, and HTTP requests on it.
* ``logs`` asks one agent, ``merge`` and ``follow`` many; ``deletions`` hides deleted groups.
* ``sessions`` runs a command in a container, at a ``terminal``. ``volumes``: the client of ``synod volume``.
* ``places`` finds a task of this machine, which ``attach``, ``local_logs`` and ``fallback`` enter or read
  without its agent.
"""
