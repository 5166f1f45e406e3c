"""Sandboxes for untrusted code. ``cluster.containers.sandbox`` says which tasks have one.

The kernel enforces the limits on memory, processes and ``/tmp``. Time and output need a *guard*: a small
process beside each sandbox, out of its reach, that outlives the agent. It kills the sandbox at any limit, and
writes down which.

* ``limits``: what both guards measure, and their verdict;
* ``bubblewrap``: the guard of a process, which also builds its sandbox; ``seccomp``: its system call filter;
* ``process``: wraps a container's command in that guard, and tries whether that works here;
* ``container``: the guard of a Docker container. ``agent.docker.sandbox`` configures the container.

Guards run as scripts and must start fast: they, ``limits`` and ``seccomp`` import only the standard library
and ``agent.supervision.reasons``.
"""
