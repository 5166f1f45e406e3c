"""The network of this machine's tasks.

``network`` gives them addresses, ``ports`` host ports, and ``firewall`` keeps their rules in place.
``keepalive``: for the agent's own connections.
"""
