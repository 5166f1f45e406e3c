"""The agent's DNS server: the cluster's names from a replica, all others from the machine's resolvers.

=============  ==========================================================================
``wire``       reads a query and writes a reply (pure)
``answers``    what the cluster's names say to a query (pure)
``upstream``   asks the machine's resolvers
``server``     UDP and TCP, limits, and who may have queries forwarded
``listening``  where it listens, and which of these addresses containers are told
``stand_in``   the process that answers while the agent is away
``standby``    starts that one, and sends it ``updates`` (pure)
``handover``   how the next agent gets the sockets back
=============  ==========================================================================
"""
