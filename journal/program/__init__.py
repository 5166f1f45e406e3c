"""Programs: what every process of Synod has (logs, ``/metrics``, probes), and a node as a process.

* ``skeleton``: options, signals, probes and the connection, for all but nodes.
* ``logs``, ``logfile``, ``watched``, ``families``, ``pidfd``, ``process``: for all of them.
* ``node``: a node's folder and its exit codes; ``options``; ``secure``; ``node_metrics``; ``compiled``.
* ``issued``: tells the journal of certificates that were signed on a node's disk.
* ``rejoin``, ``rejoin_plan``: how a node that lost its folder finds its way back.
"""
