"""Service auto scaling: targets and policies."""
