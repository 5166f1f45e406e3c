"""Keeps the images that `synod apply` has built (``cluster.containers.images``), and passes them on.

* ``archive``: checks an image that was received, before the engine sees it.
* ``store``: the images in this machine's engine.
* ``serve``, ``client``: the agent's port.
* ``start``: connects these to an agent, and fetches what a task needs.
"""
