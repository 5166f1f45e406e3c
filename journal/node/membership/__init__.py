"""Leader state, leadership transfer, membership changes and peer incarnations."""
