"""The agent: runs tasks on one machine and reports their status. Each layer imports only those listed below:

* ``main``: the program, and its list of features. ``assembly`` builds what they share.
* ``features``: each one's attributes, hooks, routes and background work. Their machinery is further down.
* ``runtimes`` sets up the runtimes that the ``options`` name.
* ``backups``: saves and restores volumes with restic.
* ``directories``: the checkpoints, outputs and inputs of jobs' tasks.
* ``disk``: measures what tasks take of the disk.
* ``images``: the images that `synod apply` builds.
* ``executors``: the API for Mesos executors, and the tasks inside them.
* ``client``: what calls an agent, for logs, commands in containers and volumes.
* ``dns``: the DNS server. ``serve``: the other listeners, for tasks, this machine and the cluster.
* ``control``: the control loop, registration and lease.
* ``logs``, ``volumes``, ``sessions``: what containers wrote, their data, and commands in them.
* ``docker``, ``process``, ``both``: runtimes. ``mesos``: the directories of Mesos's tasks, and their fetcher.
* ``sandbox``: isolation for untrusted code.
* ``net``: addresses, ports and firewall rules. ``host``: size, control groups, the agent's directory.
* ``supervisor`` with ``supervision``: the parent process of containers. Running tasks know its path.
* ``task_hooks``: the points in a task's life at which the loop and the runtimes call features.
* ``runtime``: the interface of a runtime. ``repeat``: periodic chores.
* ``decide``: what to do next, from what is desired and what is there. It is pure.

Running tasks outlive the agent, and an unreachable journal.
"""
