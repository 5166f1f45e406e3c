"""Who reaches a task, and by which name: discovery, load balancers' targets, security groups."""
