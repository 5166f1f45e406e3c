"""The parts of ``agent.supervisor``. They import the standard library, each other, and ``pidfd``.

* ``server``: takes the agent's requests, and gives each a thread;
* ``container``: one container from its start to its recorded end;
* ``launch``: a process that waits for a word before it executes its command;
* ``isolation``: how a process takes on a container's user, limits, network and mounts;
* ``loopback``: keeps a process's dynamic ports from the network, without a firewall;
* ``output``: a container's log files;
* ``state``: files that are written whole, and what identifies a process;
* ``reasons``: why a container ended;
* ``redo``: makes many such files durable with one sync.
"""
