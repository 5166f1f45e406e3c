"""Application Auto Scaling for ECS services, translated to the records of ``cluster.autoscaling.scaling``.

It decides nothing: ``schedulers.scaling`` acts on these records, as on those of ``synod service autoscale``.

==============  ===========================================================
``targets``     scalable targets, their tags and activities
``policies``    scaling policies; ``tracking``: target tracking, both ways
``actions``     scheduled actions
``lookup``      from a request to a service; ``rights``
==============  ===========================================================
"""

from synod.api.autoscaling import actions, policies, rights, targets
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service

HANDLERS = handlers_in(actions, policies, targets)

SERVICE = Service(
    name="application-autoscaling",
    version="2016-02-06",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    errors={
        "MissingParameter": errors.INVALID,
        errors.UNSUPPORTED: errors.INVALID,
        errors.SERVER: "InternalServiceException",
        errors.CONTENDED: "ConcurrentUpdateException",
        errors.BAD_TOKEN: "InvalidNextTokenException",
        errors.TOO_MANY_TAGS: "TooManyTagsException",
    },
)
