"""Drives every documented limit of the journal to its edge and past it, on three real nodes of 1.5 GiB.

``table`` registers the rows, which are in the ``of_*`` modules, and ``nodes`` is what each is given.
``test_limits`` runs them, and checks that no documented limit lacks one.
"""
