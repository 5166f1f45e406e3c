"""Pinned volumes on one machine.

* ``store``: what a runtime must be able to do with them; ``engine`` does it at Docker, ``directories`` for
  processes;
* ``mounts``: notices that the disk at a volume's data is not mounted;
* ``archive``: a volume as a tar stream, and its checksum;
* ``keeper``: reports them to the journal, and provides them to tasks;
* ``channel``: how requests for bulk data are admitted, and their frames;
* ``serve``: the agent's end of ``synod volume``.
"""
