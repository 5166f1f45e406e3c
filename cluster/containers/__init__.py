"""How a task definition runs: its runtime, its images, and how it is isolated from the machine."""
