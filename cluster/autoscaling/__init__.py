"""How services scale, and the alarms that scaling policies and deployments watch."""
