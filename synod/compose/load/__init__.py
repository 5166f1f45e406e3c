"""Reads Compose files into one model, by the rules of Compose's reference. PURE.

The model is what ``docker compose config --format json`` prints: long syntax, variables filled in, absolute
paths, no inactive services, no unused volumes or networks. It differs in three ways: a ``$`` is not doubled,
``x-`` keys are dropped, and a secret or config that names a variable also has its value, as ``content``.

* ``source``: where files and variables come from; the default files.
* ``variables``: interpolation and env files.
* ``forms``: how a value is read, merged and completed. ``schema``: the form of every key.
* ``values``, ``short``: numbers, times and sizes; the short syntax of ports, mounts and commands.
* ``files``: override files, ``extends`` and ``include``.
* ``model``: profiles, what is implicit, and consistency.
"""

from synod.compose.load.model import Loaded, load, project_name
from synod.compose.load.source import File, Source, default_files

__all__ = ["File", "Loaded", "Source", "default_files", "load", "project_name"]
