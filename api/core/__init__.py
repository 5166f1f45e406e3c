"""What every service uses: the call, this process's state, routes and settings."""
