"""Container logs, from the runtime's buffer to their readers.

``lines`` says what is asked for and what comes back. ``files`` reads what processes wrote, ``engine`` what a
Docker engine has, ``archive`` what earlier agents kept. ``collect`` copies from these into the ``store``
(whose files are ``segments``), joining lines by ``multiline``; ``retention``, ``room`` and ``eviction``
bound the store, and the ``keeper`` runs all that for an agent. ``serve`` answers over HTTP; its clients are
in ``agent.client``. ``pushed`` keeps the events of PutLogEvents in the same store; ``intake`` serves them.
``counting`` counts the lines that match the patterns of metric filters.
``agent.store.job_logs`` keeps the logs of a job's removed tasks.
Before a machine is removed, ``handover`` takes its logs, as ``pages`` or ``parcels``, into the ``moved`` logs
of another.
"""
