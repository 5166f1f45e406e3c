"""Process scaffolding shared by all Synod programs (logs, ``/metrics``, probes), and the node process.

* ``skeleton``: options, signals, probes and the journal connection, for all programs except nodes.
* ``logs``, ``logfile``, ``monitoring``, ``metric_families``: logging, probes and Prometheus metrics.
* ``process``, ``pidfd``: signals, garbage collection and process file descriptors.
* ``clock``: wall-clock time, checked against the nodes'.
* ``node``: a node's startup and exit codes, with ``options``, ``node_tls``, ``node_metrics``, ``compiled``.
* ``issued``, ``retired``: add and delete the journal's records of certificates.
* ``exposure``: keeps a process without an identity on loopback.
* ``escrow``, ``reader_backups``, ``places``: the keys that backups carry, and where backups are stored.
* ``rejoin``, ``rejoin_plan``: automatic rejoin of a node that has lost its data directory.
"""
