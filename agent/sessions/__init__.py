"""Commands in running containers, from any machine: ``synod exec``.

``frames`` is what both ends say. PURE. ``serve`` is the agent's end, which runs a ``command``: ``beside`` a
process, or ``in_docker``. The other end is ``agent.client.sessions``.
"""
