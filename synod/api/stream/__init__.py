"""The cluster's event stream. Events are not stored: each consumer derives them from journal commits.

===========  ===================================================================
``event``    an event, its position in the history, and filters. PURE
``derive``   from a state and a commit to events. PURE
``actions``  the names and reasons of service actions. PURE
``jobs``     the state changes of jobs and their steps. PURE
``batch``    the same for jobs that came through AWS Batch, in its terms. PURE
``reading``  the events after any revision, from one tail
``hub``      a few readings, shared by all readers of a process
``route``    ``GET /_synod/events``
===========  ===================================================================

``synod.api.events`` routes the same events to targets.
"""
