"""Which pool and which instances can take a task, and why the others cannot."""
