"""Infrastructure shared by all services: the call, this process's state, routes and settings."""
