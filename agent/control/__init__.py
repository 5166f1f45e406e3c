"""The agent's control loop: it follows the journal, acts on containers, and reports."""
