"""Plans the changes that bring the cluster to the state that files describe.

* ``steps``: for one task definition or service; ``difference`` finds it.
* ``project``: for a Compose project, as one offer; ``adoption`` recognizes those of 0.2.0.
  Its stages ``members``, ``parameters``, ``routes`` and ``record`` share the draft of ``plan``.
* ``rehearsal``: ECS's operations, run on a copy of the state.
* ``trials``: what machines prepare before an offer that stops tasks.
"""
