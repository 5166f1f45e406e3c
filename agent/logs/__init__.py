"""Container logs, from the runtime's buffer to their readers.

``lines`` says what is asked for and what comes back. ``files`` reads what processes wrote, ``engine`` what a
Docker engine has, ``archive`` what earlier agents kept. ``collect`` copies from these into the ``store``
(whose files are ``segments``), joining lines by ``multiline``; ``retention`` and ``eviction`` bound the
store, and the ``keeper`` runs all that for an agent. ``serve`` answers over HTTP; its clients are in
``agent.client``. ``pushed`` keeps the events of PutLogEvents in the same store, and ``intake`` serves them.
``counting`` counts the lines that match the ``patterns`` and ``json_patterns`` of metric filters.
``agent.store.job_logs`` keeps the logs of a job's removed tasks.
Before a pool removes a machine, ``handover`` gives its logs as ``parcels`` to the ``moved`` logs of another.
"""
