"""The agent's decision logic, separate from its I/O. PURE: no clock, no containers, no journal."""
