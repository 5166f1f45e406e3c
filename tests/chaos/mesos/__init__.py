"""Mesos frameworks for ``tests.chaos.control``.

``framework`` and ``executor`` are programs that use the Mesos HTTP APIs through ``wire``, and share no Mesos
code with Synod. ``load`` runs them, and ``judge`` compares their logs with the journal's history.
"""
