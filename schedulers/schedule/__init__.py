"""The time-based scheduler: starts the runs of schedules when they are due.

``fields`` and ``expression`` say when something is due, ``decide`` what becomes of it. PURE.
``controller`` runs that. ``backups`` does the same for the backups of volumes.
"""
