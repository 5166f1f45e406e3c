"""What each role's certificate may do in the journal, and which certificates are revoked."""
