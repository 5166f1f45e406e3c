"""A service's deployments: what each one changes, what became of it, and which to return to."""
