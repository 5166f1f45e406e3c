"""Compose files, translated to services and task definitions. PURE."""
