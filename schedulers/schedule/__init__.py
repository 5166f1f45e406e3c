"""The scheduler of what is due at a time.

``fields`` and ``expression`` say when something is due, ``decide`` what becomes of it. PURE.
``controller`` runs that. ``backups`` does the same for the backups of volumes.
"""
