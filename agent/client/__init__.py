"""What calls an agent: for logs, commands in containers, and volumes."""
