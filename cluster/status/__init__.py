"""Health and progress of tasks, services and processes, and their reasons for waiting."""
