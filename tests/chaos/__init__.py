"""``make chaos-control``: kills schedulers, APIs and agents under load, and checks what ran."""
