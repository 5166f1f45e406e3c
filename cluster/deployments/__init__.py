"""Service deployments: their settings, outcomes and rollback targets."""
