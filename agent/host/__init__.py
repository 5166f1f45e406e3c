"""This machine: its size and attributes, its control groups, and the agent's directory."""
