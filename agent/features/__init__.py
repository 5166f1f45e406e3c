"""What connects each feature to an agent."""
