"""Journal permissions of each certificate role, and certificate revocation."""
