"""``make stress``: three large nodes of little memory, and one application that misbehaves.

``abuses`` is that application, and ``bystander`` one that behaves and measures. ``__main__`` runs both.
"""
