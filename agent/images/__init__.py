"""Keeps the images that `synod apply` has built (``cluster.containers.images``), and passes them on.

* ``archive``: checks an image that was received, before the engine sees it.
* ``store``: the images in this machine's engine.
* ``layers``: their way through ``agent.store``.
* ``serve``, ``client``: the agent's port.
* ``fetcher``: gets what a task needs from other agents.
"""
