"""What an agent serves: to tasks, to programs on its machine, and to the cluster."""
