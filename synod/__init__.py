"""The command line, and the local cluster that it starts.

* ``cli``: the commands, each in a module named after what it is about. ``admin``: what they do to a
  running cluster.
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
