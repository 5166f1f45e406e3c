"""A Mesos master: the v1 scheduler API in JSON, and the state that tools read. See ``docs/guides/mesos.md``.

It holds nothing that the journal lacks, so any number may run. The scheduler makes the resource offers.

* ``wire``, ``resources``, ``registration``, ``programs``, ``containers`` and ``launches`` translate.
* ``answers`` decides what an ACCEPT or DECLINE commits, ``updates`` which update is due, and ``outbox``
  what a stream sends. All of these are pure.
* ``calls``, ``streams`` and ``tools`` serve HTTP, with the permissions of ``rights``.
"""
