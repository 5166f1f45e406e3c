"""Who sends a request, whether it is authenticated, and what its sender may do."""
