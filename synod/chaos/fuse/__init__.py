"""A FUSE file system for real nodes that simulates power loss, torn writes and I/O errors on demand.

``model`` is the in-memory disk: its visible state, and the durable state that would survive a power loss.
``server`` exposes a model through FUSE. It is a separate process, because pyfuse3 comes with the system's
Python (Debian: python3-pyfuse3) and not from the lock file: it has no wheels, so `make setup` would need a
compiler. ``disk`` starts that process and sends it commands.
"""
