"""The network of this machine's tasks.

``network`` gives them addresses, ``ports`` host ports, and ``firewall`` keeps their rules in place.
``metadata_address``: where they find the metadata endpoint. ``keepalive``: for the agent's own connections.
"""
