"""Network access to tasks: service discovery, load balancer targets and security groups."""
