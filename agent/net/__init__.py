"""The network of this machine's tasks: addresses, ports and firewall rules."""
