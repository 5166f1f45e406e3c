"""The ``Call`` and ``Handler`` types of ``api.core.calls``, specialized for ECS's ARNs."""

from api.core import calls
from api.ecs.arns import EcsArns

Call = calls.Call[EcsArns]
Handler = calls.Handler[EcsArns]
