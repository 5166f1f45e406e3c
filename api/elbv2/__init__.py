"""Elastic Load Balancing (ELBv2): what is wanted is written here, and served by every ``synod balancer``.

==============  ================================================================
``lookup``      ARNs and what they name, pages, and the one way to change things
``balancers``   load balancers
``listeners``   their ports and certificates
``rules``       what a listener does with which request
``actions``     actions and conditions: checked, and shown
``groups``      target groups
``targets``     their targets, and how healthy these are
``attributes``  of balancers, listeners and groups
``tags``        of those, and of rules
==============  ================================================================
"""

from __future__ import annotations

from collections.abc import Mapping

from api.aws import errors
from api.aws.arns import Arns
from api.core.calls import Handler, Service
from api.elbv2 import attributes, balancers, groups, listeners, rights, rules, tags, targets

HANDLERS: Mapping[str, Handler[Arns]] = {
    **attributes.HANDLERS,
    **balancers.HANDLERS,
    **groups.HANDLERS,
    **listeners.HANDLERS,
    **rules.HANDLERS,
    **tags.HANDLERS,
    **targets.HANDLERS,
}

SERVICE = Service(
    name="elbv2",
    version="2015-12-01",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    errors={errors.DUPLICATE_TAG: "DuplicateTagKeys", errors.TOO_MANY_TAGS: "TooManyTags"},
)
