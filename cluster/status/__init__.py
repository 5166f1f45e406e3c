"""How tasks, services and processes are doing, and what they wait for."""
