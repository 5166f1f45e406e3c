"""Plans the changes that bring the cluster to the state that files describe.

In the command, ``synod.cli.apply``:

* ``files``: which task definitions and services a file describes. ``plan``: what is to be done for them.
* ``compose_files``: which Compose files belong together. ``build``: builds their images.

Wherever the operation runs:

* ``steps``: for one task definition or service; ``difference`` finds it.
* ``project``: for a Compose project, as one offer; ``adoption`` recognizes those of 0.2.0.
  Its stages ``members``, ``parameters``, ``routes`` and ``record`` share a ``draft``.
* ``rehearsal``: ECS's operations, run on a copy of the state.
* ``trials``: what machines prepare before an offer that stops tasks.
"""
