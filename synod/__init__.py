"""The command line, the API process, and the tools that test a cluster.

* ``cli``: the commands, each in a module named after what it is about.
* ``commands``: their operations on tasks, services and jobs. ``admin``: those on the journal itself.
* ``server``: the API process. ``api``: the AWS services, other APIs and the console that it serves.
* ``apply``: plans what files ask for. ``compose`` translates Compose files, and ``files`` reads any file.
* ``local``: a whole cluster on this machine, of real processes. ``synod up``, the chaos tests, the
  benchmark and the demo stand on it.
* ``machine``: one machine of a cluster of several, from joining it to leaving it.
* ``jobs``: job files. ``units``: durations and sizes, in them and in options.
* ``history``: what clients saw, recorded and judged. ``chaos``: harm done to real nodes meanwhile.
* ``testing``: both, as a pytest plugin for users' own code.

Nothing here decides anything about consensus, the space or placement.
"""

from __future__ import annotations

__version__ = "1.1.0"
