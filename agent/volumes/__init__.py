"""Pinned volumes on one machine.

* ``store``: what a runtime must be able to do with them; ``engine`` does it at Docker, ``directories`` for
  processes;
* ``mounts``: notices that the disk at a volume's data is not mounted;
* ``tree``: packs and unpacks a volume's files, with their ``attributes``; ``helper`` runs it in a container;
* ``archive``: that as a stream, and its checksum;
* ``keeper``: reports them to the journal, and provides them to tasks;
* ``channel``: how requests for bulk data are admitted, and their frames;
* ``serve``: the agent's end of ``synod volume``.
"""
