"""The ``Call`` and ``Handler`` types of ``synod.api.core.calls``, specialized for ECS's ARNs."""

from synod.api.core import calls
from synod.api.ecs.arns import EcsArns

Call = calls.Call[EcsArns]
Handler = calls.Handler[EcsArns]
