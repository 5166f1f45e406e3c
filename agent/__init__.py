"""What runs tasks on one machine and says what became of them.

* ``decide``: PURE. What to do next, from what is desired and what is there.
* ``loop``: what it hears, and what it does about it. ``presence``: registration and lease.
  ``replica``: its copy of the instance's records. ``machine``: starts, stops and watches containers.
* ``runtime``: the port to whatever runs a container, and the in-memory one for tests. ``process`` and
  ``docker`` are the real ones; ``supervisor`` with ``supervision``, ``cgroups`` and ``ports`` are for
  processes.
* ``folder``: the agent's folder: its identity, and each task written down before it is acted on.
* ``succession``: when another cluster stands at the journal's address.
* ``network``: addresses for tasks; ``neighbours``: the routes to those of other machines; ``firewall``.
* ``confine``: the directory of an agent that refuses tasks which could take its machine over.
* ``attributes``, ``size``: what it says of its machine. ``introspection``: what it tells programs there.
* ``port``: what it serves to the cluster: ``logs``, what containers wrote; ``sessions``, commands in them.
  ``reach``: the way there. ``places``, ``attach``: into a task of this machine.
* ``main``: the program; ``options``; ``runtimes``: sets up the runtime that they name; ``metrics``.

Running tasks outlive the agent, and the journal being away.
"""
