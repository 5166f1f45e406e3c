"""Shows how services scale: simulated beside a model of ECS (``make scaling``), and for real (``real``)."""
