"""The time-based scheduler: starts the runs of schedules when they are due.

``decide`` says what becomes of a run that is due. PURE.
``controller`` runs that. ``backups`` does the same for the backups of volumes.
"""
